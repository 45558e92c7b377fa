package backup

import (
	"cmp"
	"fmt"
	"regexp"
	"strconv"
	"time"

	"github.com/edgefleet/edgefleet/fleet"
)

// timeLayout is the timestamp format in backup names. A name contains the cluster, time and log index, so a new leader
// or an operator only needs a listing.
const timeLayout = "20060102T150405Z"

var namePattern = regexp.MustCompile(`^edgefleet-(.+)-(\d{8}T\d{6}Z)-(\d{12,20})\.snapshot$`)

func nameOf(c fleet.ClusterID, b fleet.Backup) string {
	return fmt.Sprintf("edgefleet-%s-%s-%012d.snapshot", c, b.Time.UTC().Format(timeLayout), b.Index)
}

// parseName parses the name of a backup of cluster c. It returns false for other files.
func parseName(c fleet.ClusterID, name string) (fleet.Backup, bool) {
	m := namePattern.FindStringSubmatch(name)
	if m == nil || m[1] != string(c) {
		return fleet.Backup{}, false
	}
	t, err := time.Parse(timeLayout, m[2])
	if err != nil {
		return fleet.Backup{}, false
	}
	index, err := strconv.ParseUint(m[3], 10, 64)
	return fleet.Backup{Name: name, Time: t, Index: index}, err == nil
}

func compareAge(a, b fleet.Backup) int {
	return cmp.Or(a.Time.Compare(b.Time), cmp.Compare(a.Index, b.Index))
}
