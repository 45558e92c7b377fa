package server

import (
	"net/http"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// headerAge is the time in milliseconds since the responding member's last contact with the leader. It is 0 on the
// leader. A leader that lost quorum reports 0 for one raft_timeout, then the time since it stepped down. The header is
// absent if the member has had no contact with a leader since startup.
const headerAge = "Edgefleet-Age"

// maxMaxAge is the upper limit of the max_age parameter.
const maxMaxAge = 365 * 24 * time.Hour

// prepareLocalRead enforces max_age for a read from local state and sets the freshness headers.
func (s *Server) prepareLocalRead(w http.ResponseWriter, r *http.Request) error {
	if r.Method != http.MethodGet {
		return nil
	}
	limit, err := parseMaxAge(r)
	if err != nil {
		return err
	}
	index := s.view().Index() // read first, so that the response reflects at least this index
	age, known := s.leaderContactAge()
	switch {
	case limit == 0 || known && age <= limit:
	case !known:
		return fleet.NewError(fleet.ErrUnavailable, "query.max_age",
			"member %s has had no contact with a leader since startup, so the age of its data is unknown: try "+
				"another member, or omit max_age", s.o.Member)
	default:
		return fleet.NewError(fleet.ErrUnavailable, "query.max_age",
			"member %s last had contact with the leader %s ago, which is more than %s: try another member, or raise max_age",
			s.o.Member, age.Round(time.Millisecond), limit)
	}
	s.setIndexHeaders(w, index)
	if known {
		w.Header().Set(headerAge, strconv.FormatInt(age.Milliseconds(), 10))
	}
	return nil
}

// setIndexHeaders sets the log index and incarnation that the response reflects.
func (s *Server) setIndexHeaders(w http.ResponseWriter, index uint64) {
	c, _ := s.view().Cluster()
	w.Header().Set(headerIndex, strconv.FormatUint(index, 10))
	w.Header().Set(headerIncarnation, strconv.FormatUint(c.Incarnation, 10))
}

// rejectMaxAge rejects the max_age parameter on a linearizable read.
func rejectMaxAge(r *http.Request) error {
	if limit, err := parseMaxAge(r); err != nil || limit == 0 {
		return err
	}
	return fleet.Invalid("query.max_age",
		"max_age does not apply to a linearizable read: set consistency=stale, or omit max_age")
}

// parseMaxAge returns the max_age parameter, or 0 if it is not set.
func parseMaxAge(r *http.Request) (time.Duration, error) {
	text := r.URL.Query().Get("max_age")
	if text == "" {
		return 0, nil
	}
	d, err := time.ParseDuration(text)
	if err != nil || d <= 0 || d > maxMaxAge {
		return 0, fleet.Invalid("query.max_age", "%.40q is not a positive duration such as 10s", text)
	}
	return d, nil
}

// leaderContactAge returns the time since the last contact with the leader. known is false if there was none.
func (s *Server) leaderContactAge() (age time.Duration, known bool) {
	stats := s.o.OwnStats()
	switch {
	case stats.State == "leader":
		return 0, true
	case stats.LastContactMS == nil:
		return 0, false
	}
	return time.Duration(*stats.LastContactMS) * time.Millisecond, true
}
