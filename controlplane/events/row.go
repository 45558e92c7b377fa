package events

import (
	"encoding/json"
	"runtime"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/edgefleet/edgefleet/fleet"
)

// row is an event's JSON with the columns that queries filter, group and sort by.
type row struct {
	ev     fleet.Event
	time   int64
	texts  [len(textColumns)]string
	status int64
	hits   int64
	body   []byte
}

// textColumns lists the text columns, starting with id.
var textColumns = [...]string{"id", "tenant", "host", "type", "status", "node", "region", "client_ip", "method", "path", "point", "parameter"}

// columns lists all columns in the order of row.args.
var columns = strings.Join(textColumns[:], ", ") + ", time, response_status, hits, body"

func rowOf(ev fleet.Event) (row, error) {
	body, err := json.Marshal(ev)
	r := row{ev: ev, time: ev.Time.UnixNano(), status: int64(ev.ResponseStatus), hits: int64(ev.Hits()), body: body}
	for i, t := range [...]string{
		string(ev.ID), string(ev.Tenant), string(ev.Host), string(ev.Type), string(ev.Status), string(ev.NodeID), string(ev.Region), ev.ClientIP, ev.Method,
		ev.Path, ev.Point, ev.Parameter,
	} {
		r.texts[i] = columnText(t)
	}
	return r, err
}

// rowsOf encodes events in parallel, because the database writer is single-threaded.
func rowsOf(evs []fleet.Event) ([]row, error) {
	rows := make([]row, len(evs))
	var g errgroup.Group
	part := 1 + len(evs)/runtime.GOMAXPROCS(0)
	for from := 0; from < len(evs); from += part {
		g.Go(func() (err error) {
			for i := from; i < min(from+part, len(evs)) && err == nil; i++ {
				rows[i], err = rowOf(evs[i])
			}
			return err
		})
	}
	return rows, g.Wait()
}

// args returns the row's values in the order of columns.
func (r row) args() []any {
	args := make([]any, 0, len(r.texts)+4)
	for _, t := range r.texts {
		args = append(args, t)
	}
	return append(args, r.time, r.status, r.hits, r.body)
}

// columnText sanitizes s for every engine, so that an attacker's NUL byte or invalid UTF-8 cannot keep an event out of
// the store.
func columnText(s string) string {
	return strings.ReplaceAll(strings.ToValidUTF8(s, "\uFFFD"), "\x00", "\uFFFD")
}
