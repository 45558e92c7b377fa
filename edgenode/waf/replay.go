package waf

import (
	"bytes"
	"context"
	_ "embed" // for replay.jsonl
	"encoding/json"
	"fmt"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/sample"
)

// Tolerances of a managed rules release relative to the built-in rules: the additional share of benign requests
// blocked, the share of attacks lost, and the slowdown factor.
const (
	maxExtraBlocked = 0.03
	maxExtraMissed  = 0.05
	maxSlowdown     = 4
)

// ReplayRequest is a request of the corpus that validates releases. The tests of package conformance generate the
// corpus.
type ReplayRequest struct {
	Attack bool `json:"attack,omitempty"`
	sample.Request
}

//go:embed replay.jsonl
var replayCorpus []byte

// replayStats summarizes the verdicts on the corpus.
type replayStats struct {
	benign, blocked, attacks, detected int
	elapsed                            time.Duration
}

// Replay inspects a corpus of benign and malicious requests with m and with the built-in rules. It returns ErrInvalid
// if m panics, misclassifies notably more requests, or is several times slower.
func (e *Engine) Replay(ctx context.Context, m *Managed) error {
	var candidate, builtIn replayStats
	for line := range bytes.Lines(replayCorpus) {
		var r ReplayRequest
		if err := json.Unmarshal(line, &r); err != nil {
			return fmt.Errorf("decode replay corpus: %w", err)
		}
		in := Input{Sensitivity: fleet.Sensitivity{ParanoiaLevel: 1}, Request: r.Parse(e.options.BodyLimit)}
		// Alternate between the rule sets, so that background load affects both equally.
		for _, run := range []struct {
			rules *Managed
			stats *replayStats
		}{{m, &candidate}, {e.builtIn, &builtIn}} {
			in.Managed = run.rules
			if err := e.replayOne(ctx, in, r.Attack, run.stats); err != nil {
				return fleet.Invalid("managed", "managed rules %s failed to inspect %s %.200s: %v", run.rules.Version,
					r.Method, r.URI, err)
			}
		}
	}
	return candidate.compare(builtIn, m.Version)
}

// compare checks the results of a release against those of the built-in rules.
func (s replayStats) compare(builtIn replayStats, version string) error {
	switch {
	case float64(s.blocked-builtIn.blocked) > maxExtraBlocked*float64(s.benign):
		return fleet.Invalid("managed", "managed rules %s block %d of %d benign requests; the built-in rules block %d",
			version, s.blocked, s.benign, builtIn.blocked)
	case float64(builtIn.detected-s.detected) > maxExtraMissed*float64(s.attacks):
		return fleet.Invalid("managed", "managed rules %s detect %d of %d attacks; the built-in rules detect %d",
			version, s.detected, s.attacks, builtIn.detected)
	case s.elapsed > maxSlowdown*builtIn.elapsed:
		return fleet.Invalid("managed",
			"managed rules %s take %.1f times as long as the built-in rules: check for patterns that scan whole bodies repeatedly",
			version, s.elapsed.Seconds()/builtIn.elapsed.Seconds())
	}
	return nil
}

func (e *Engine) replayOne(ctx context.Context, in Input, attack bool, stats *replayStats) error {
	start := time.Now()
	score, err := e.score(ctx, in)
	stats.elapsed += time.Since(start)
	malicious := score >= fleet.DefaultThreshold
	switch {
	case attack:
		stats.attacks++
		stats.detected += boolToInt(malicious)
	default:
		stats.benign++
		stats.blocked += boolToInt(malicious)
	}
	return err
}

// score returns the anomaly score of a request under the managed rules alone.
func (e *Engine) score(ctx context.Context, in Input) (int, error) {
	var found crsResult
	err := e.runStage(ctx, in, stageCRS, func() (err error) {
		found, err = e.runCRS(ctx, in, nil)
		return err
	})
	return found.score, err
}

func boolToInt(b bool) int {
	if b {
		return 1
	}
	return 0
}
