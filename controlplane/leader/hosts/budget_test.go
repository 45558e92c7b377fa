package hosts_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/edgefleet/edgefleet/controlplane/apiv1"
	"github.com/edgefleet/edgefleet/controlplane/leader/hosts"
	"github.com/edgefleet/edgefleet/controlplane/state"
	"github.com/edgefleet/edgefleet/fleet"
)

func TestBudget_Usage(t *testing.T) {
	const dir = "https://ca.example/dir"
	now := time.Now().UTC()
	s := state.New()
	tx := s.Write()
	a := fleet.CAState{
		Directory: dir, Failures: fleet.CAFailureThreshold, Since: now, RetryAfter: now.Add(time.Minute),
		Problem: "no service",
	}
	for range 3 {
		a = a.RecordOrder(now)
	}
	tx.PutCA(a)
	for h, first := range map[fleet.HostName]time.Duration{
		"a.example.co.uk": time.Hour, "b.shop.example.co.uk": time.Hour, "c.example.com": time.Hour,
		"renewed.example.com": 60 * 24 * time.Hour,
	} {
		c := fleet.Certificate{Host: h, CA: dir, NotBefore: now.Add(-time.Hour), Meta: fleet.Meta{CreatedAt: now.Add(-first)}}
		tx.PutHost(fleet.Host{Name: h})
		tx.PutCertificate(fleet.CertificateRecord{Certificate: c})
	}
	tx.PutOrder(fleet.OrderRecord{
		Order: fleet.Order{
			ID: "o1", Host: "d.example.com", FailedValidations: []time.Time{now, now},
			Problem: fleet.ReasonCARateLimited + ": wait",
		},
	})
	tx.Commit()
	limits := hosts.EffectiveLimits(dir, hosts.Limits{Orders: 3, Failures: 2, Certificates: 2})
	budget := &hosts.Budget{State: s, CAs: []hosts.CA{{Directory: dir, Limits: limits}}, Now: func() time.Time { return now }}
	got := budget.Usage()
	want := apiv1.CABudget{
		Directory: dir, State: "unavailable", Since: now, Until: now.Add(time.Minute), Problem: "no service",
		Orders: apiv1.Budget{
			Used: 3, Limit: 3, AvailableAt: now.Truncate(fleet.CAOrderBucket).Add(fleet.CAOrderBucket + fleet.CAOrderWindow),
		},
		Domains: []apiv1.NamedBudget{
			{
				Name:   "example.co.uk",
				Budget: apiv1.Budget{Used: 2, Limit: 2, AvailableAt: now.Add(fleet.CertificateWindow - time.Hour)},
			}, {Name: "example.com", Budget: apiv1.Budget{Used: 1, Limit: 2}},
		},
		Names: []apiv1.NamedBudget{
			{Name: "d.example.com", Budget: apiv1.Budget{Used: 2, Limit: 2, AvailableAt: now.Add(fleet.FailureWindow)}},
		},
	}
	if d := cmp.Diff(apiv1.CertBudget{CAs: []apiv1.CABudget{want}, Waiting: 1}, got); d != "" {
		t.Error(d)
	}
}
