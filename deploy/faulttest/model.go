package faulttest

import (
	"fmt"
	"time"

	"github.com/anishathalye/porcupine"
)

// verb is an operation on one object.
type verb string

const (
	create verb = "create"
	read   verb = "read"
	// swap is a compare-and-swap. write is unconditional.
	swap   verb = "swap"
	write  verb = "write"
	remove verb = "remove"
	// take permanently acquires a semaphore of size one.
	take verb = "take"
)

// outcome is the result that the client observed.
type outcome string

const (
	done outcome = "done"
	// conflict means that the object already exists or has an unexpected value. absent means that it does not exist.
	// rejected means that the request had no effect, and implies nothing about the object.
	conflict outcome = "conflict"
	absent   outcome = "absent"
	rejected outcome = "rejected"
	// unknown means that there was no conclusive response. The operation may take effect once, at any later time.
	unknown outcome = "unknown"
)

type input struct {
	verb   verb
	object string
	// value is the value written, or the ID of the acquirer. expect is the value that swap compares with.
	value, expect string
}

type output struct {
	outcome outcome
	value   string
}

// register is the sequential specification of one object. The empty state means that the object does not exist.
func register(state string, in input, out output) (bool, string) {
	switch in.verb {
	case read:
		return out.outcome == done && state == out.value && state != "" || out.outcome == absent && state == "" ||
			out.outcome == unknown, state
	case create, take:
		return transition(state, in.value, state == "", out, conflict)
	case write:
		if out.outcome == conflict {
			return true, state // lost a race with another write
		}
		return transition(state, in.value, state != "", out, absent)
	case swap:
		if out.outcome == absent {
			return state == "", state
		}
		return transition(state, in.value, state != "" && state == in.expect, out, conflict)
	case remove:
		return transition(state, "", state != "", out, absent)
	}
	return false, state
}

// transition reports whether out is a valid outcome of a change from state to next, and returns the resulting state.
// possible reports whether the change's precondition holds. otherwise is the outcome to expect if it does not.
func transition(state, next string, possible bool, out output, otherwise outcome) (bool, string) {
	switch {
	case out.outcome == rejected:
		return true, state
	case out.outcome == unknown && possible, out.outcome == done && possible:
		return true, next
	case out.outcome == unknown:
		return true, state
	}
	return out.outcome == otherwise && !possible, state
}

// model returns the Porcupine model, partitioned by object.
func model() porcupine.Model {
	return porcupine.Model{
		Partition: func(history []porcupine.Operation) [][]porcupine.Operation {
			by := map[string]int{}
			var out [][]porcupine.Operation
			for _, op := range history {
				in, _ := op.Input.(input)
				i, known := by[in.object]
				if !known {
					i = len(out)
					by[in.object], out = i, append(out, nil)
				}
				out[i] = append(out[i], op)
			}
			return out
		},
		Init: func() any { return "" },
		Step: func(state, in, out any) (bool, any) {
			s, _ := state.(string)
			i, _ := in.(input)
			o, _ := out.(output)
			return register(s, i, o)
		},
		DescribeOperation: func(in, out any) string {
			i, _ := in.(input)
			o, _ := out.(output)
			return fmt.Sprintf("%s %s %s(expect %s) → %s %s", i.verb, i.object, i.value, i.expect, o.outcome, o.value)
		},
	}
}

// Linearizable checks the history against the model. It returns porcupine.Unknown if the check exceeds timeout.
func (h *History) Linearizable(timeout time.Duration) (porcupine.CheckResult, porcupine.LinearizationInfo) {
	return porcupine.CheckOperationsVerbose(model(), h.operations(), timeout)
}

// Visualize writes an HTML page that shows the history and where linearization fails.
func Visualize(info porcupine.LinearizationInfo, file string) error {
	return porcupine.VisualizePath(model(), info, file)
}
