package client_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestStream_StopsOnCallbackError(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		for i := range 3 {
			_, _ = fmt.Fprintf(w, "event: event\ndata: {\"n\":%d}\n\n", i)
			w.(http.Flusher).Flush()
		}
		<-r.Context().Done()
	})
	errStop := errors.New("enough")
	var got []string
	err := client.Stream(t.Context(), open(t, s.ca(), closedAddr(t), s.addr()), "/v1/x", func(data []byte) error {
		if got = append(got, string(data)); len(got) == 3 {
			return errStop
		}
		return nil
	})
	if diff := cmp.Diff([]string{`{"n":0}`, `{"n":1}`, `{"n":2}`}, got); !errors.Is(err, errStop) || diff != "" {
		t.Errorf("%v %s", err, diff)
	}
}

func TestStream_Errors(t *testing.T) {
	silent := serve(t, func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, "data: x\n\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	})
	ctx, cancel := context.WithCancel(t.Context())
	err := client.Stream(ctx, open(t, silent.ca(), silent.addr()), "/v1/x", func([]byte) error { cancel(); return nil })
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v, want context.Canceled", err)
	}
	for name, h := range map[string]http.HandlerFunc{
		"server closes stream": respond("data: x\n\n"),
		"connection reset": func(w http.ResponseWriter, r *http.Request) {
			w.(http.Flusher).Flush()
			hangUp(w, r)
		},
	} {
		s := serve(t, h)
		if err := client.Stream(t.Context(), open(t, s.ca(), s.addr()), "/v1/x",
			func([]byte) error { return nil }); !errors.Is(err, fleet.ErrUnavailable) {
			t.Errorf("%s: got %v, want unavailable", name, err)
		}
	}
	denied := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, `{"status":403,"kind":"denied","detail":"no"}`)
	})
	if err := client.Stream(t.Context(), open(t, denied.ca(), denied.addr()), "/v1/x", nil); !errors.Is(err,
		fleet.ErrDenied) {
		t.Errorf("got %v, want denied", err)
	}
}

func TestReadEvents(t *testing.T) {
	for name, test := range map[string]struct {
		in   string
		want []string
		err  error
	}{
		"one event":       {"data: a\n\n", []string{"a"}, fleet.ErrUnavailable},
		"ignored fields":  {": ping\nid: 1\nevent: event\nretry: 5\ndata:a\n\n\n", []string{"a"}, fleet.ErrUnavailable},
		"multiline data":  {"data: a\ndata:  b\n\n", []string{"a\n b"}, fleet.ErrUnavailable},
		"CRLF":            {"data: a\r\n\r\ndata: b\r\n\r\n", []string{"a", "b"}, fleet.ErrUnavailable},
		"empty data":      {"data\n\n", []string{""}, fleet.ErrUnavailable},
		"truncated event": {"data: a\n\ndata: b\n", []string{"a"}, fleet.ErrUnavailable},
		"line too long":   {"data: " + strings.Repeat("x", 2<<20), nil, fleet.ErrTooLarge},
		"event too large": {strings.Repeat("data: "+strings.Repeat("x", 1<<19)+"\n", 3), nil, fleet.ErrTooLarge},
	} {
		t.Run(name, func(t *testing.T) {
			var got []string
			err := client.ReadEvents(iotest.HalfReader(strings.NewReader(test.in)), func(data []byte) error {
				got = append(got, string(data))
				return nil
			})
			if diff := cmp.Diff(test.want, got); diff != "" || !errors.Is(err, test.err) {
				t.Errorf("%v %s", err, diff)
			}
		})
	}
}

// FuzzReadEvents checks that the decoder terminates with an error and never returns more data than it read.
func FuzzReadEvents(f *testing.F) {
	for _, seed := range []string{"data: a\n\n", "event: e\ndata: {}\n\n: c\n", "data\r\ndata:\r\n\r\n", "\n\n\ndata: x"} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, in []byte) {
		err := client.ReadEvents(strings.NewReader(string(in)), func(data []byte) error {
			if len(data) > len(in) {
				t.Errorf("%d bytes of data out of %d", len(data), len(in))
			}
			return nil
		})
		if err == nil {
			t.Error("got nil error at end of stream")
		}
	})
}

// sendAndAbort writes messages and then aborts the connection.
func sendAndAbort(requests *[]string, messages ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		*requests = append(*requests, r.Header.Get("Last-Event-ID")+" "+r.URL.RawQuery)
		for _, m := range messages {
			_, _ = io.WriteString(w, m+"\n\n")
		}
		w.(http.Flusher).Flush() //nolint:forcetypeassert // server response writers implement Flusher
		hangUp(w, r)
	}
}

func TestFollow_ResumesOnNextMember(t *testing.T) {
	event := func(at, n int) string { return fmt.Sprintf("id: %d-n1:b1:%d\nevent: event\ndata: %d", at, n, n) }
	var requests []string
	first := serve(t, sendAndAbort(&requests, event(10, 1), event(20, 2), event(15, 3)))
	second := serve(t, sendAndAbort(&requests, event(15, 3), event(16, 4), event(20, 2), event(30, 5),
		"event: gap\ndata: {\"kept_since\":\"x\"}", "event: resume\ndata: {\"reason\":\"member stops\"}"))
	ca := slices.Concat(first.ca(), second.ca())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var got, errs []string
	err := client.Follow(ctx, open(t, ca, first.addr(), second.addr()), "/v1/x", map[string][]string{"host": {"a"}},
		func(err error) {
			if errs = append(errs, err.Error()); len(errs) == 3 {
				cancel()
			}
		}, func(data []byte) error {
			got = append(got, string(data))
			return nil
		})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if diff := cmp.Diff([]string{" host=a", "20-n1:b1:2 host=a&overlap=10m0s"}, requests); diff != "" {
		t.Errorf("requests: %s", diff)
	}
	for i, want := range []string{"stream interrupted", "events may be missing here", "member stops"} {
		if !strings.Contains(errs[i], want) {
			t.Errorf("got error %q, want %q", errs[i], want)
		}
	}
	if diff := cmp.Diff([]string{"1", "2", "3", "4", "5"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestFollow_ResumesEmptyStream(t *testing.T) {
	var requests []string
	first := serve(t, sendAndAbort(&requests, ": hello\n\nid: 5-start:start:0"))
	second := serve(t, sendAndAbort(&requests, "id: 9-start:start:0", "id: 7-n1:b1:1\nevent: event\ndata: 1"))
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var got []string
	err := client.Follow(ctx, open(t, slices.Concat(first.ca(), second.ca()), first.addr(), second.addr()), "/v1/x",
		map[string][]string{"host": {"a"}}, nil, func(data []byte) error {
			got = append(got, string(data))
			cancel()
			return nil
		})
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	if diff := cmp.Diff([]string{" host=a", "5-start:start:0 host=a"}, requests); diff != "" {
		t.Errorf("requests: %s", diff)
	}
	if diff := cmp.Diff([]string{"1"}, got); diff != "" {
		t.Error(diff)
	}
}

func TestFollow_RetriesRateLimit(t *testing.T) {
	full := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTooManyRequests)
		_, _ = io.WriteString(w, `{"status":429,"kind":"rate_limited","detail":"full"}`)
	})
	errStop := errors.New("enough")
	other := serve(t, respond("id: 1-n1:b1:1\nevent: event\ndata: x\n\n"))
	err := client.Follow(t.Context(), open(t, slices.Concat(full.ca(), other.ca()), full.addr(), other.addr()), "/v1/x",
		nil, nil, func([]byte) error { return errStop })
	if !errors.Is(err, errStop) || full.hits.Load() != 1 {
		t.Errorf("got %v", err)
	}
}

func TestFollow_StopsOnPermanentError(t *testing.T) {
	denied := serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusForbidden)
		_, _ = io.WriteString(w, `{"status":403,"kind":"denied","detail":"no"}`)
	})
	if err := client.Follow(t.Context(), open(t, denied.ca(), denied.addr()), "/v1/x", nil, nil, nil); !errors.Is(err,
		fleet.ErrDenied) || denied.hits.Load() != 1 {
		t.Errorf("got %v after %d requests", err, denied.hits.Load())
	}
	ctx, cancel := context.WithCancel(t.Context())
	unreachable := closedAddr(t)
	err := client.Follow(ctx, open(t, denied.ca(), unreachable), "/v1/x", nil, func(err error) {
		if !strings.Contains(err.Error(), unreachable) {
			t.Errorf("onError got %v, want the unreachable address", err)
		}
		cancel()
	}, nil)
	if !errors.Is(err, context.Canceled) {
		t.Errorf("got %v", err)
	}
	errStop := errors.New("enough")
	plain := serve(t, respond("data: x\n\n"))
	if err := client.Follow(t.Context(), open(t, plain.ca(), plain.addr()), "/v1/x", nil, nil,
		func([]byte) error { return errStop }); !errors.Is(err, errStop) {
		t.Errorf("got %v, want the callback's error", err)
	}
}
