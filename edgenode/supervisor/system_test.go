package supervisor_test

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/edgefleet/edgefleet/fleet"
)

func TestReport_IncludesOperatingSystem(t *testing.T) {
	m, _ := newManaged(t)
	eventually(t, "the report includes the kernel version", func() bool {
		var r fleet.SupervisorReport
		b, err := os.ReadFile(filepath.Join(m.dir, "report"))
		return err == nil && json.Unmarshal(b, &r) == nil && r.System.Kernel != "" && r.Validate() == nil
	})
}
