package cli

import (
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// showServices prints the resolved instances of a host's Consul origins, if it has any.
func (a *app) showServices(services []fleet.ResolvedOrigin) error {
	if len(services) == 0 {
		return nil
	}
	if err := a.printLine("\nConsul services:"); err != nil {
		return err
	}
	t := newTable(a.Out, "SERVICE", "STATE", "REASON", "SINCE", "INSTANCES")
	var details []string
	for _, s := range services {
		var urls []string
		for _, i := range s.Instances {
			urls = append(urls, i.URL)
		}
		t.row(s.URL, s.Condition.State, s.Condition.Reason, a.age(s.Condition.Since), joinComma(urls))
		if text := conditionText(s.Condition); text != "" {
			details = append(details, s.URL+": "+sanitize(text))
		}
	}
	if err := t.flush(); err != nil || len(details) == 0 {
		return err
	}
	return a.printLine("\n%s", strings.Join(details, "\n"))
}
