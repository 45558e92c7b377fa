package delivery

import (
	"bytes"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"

	"github.com/edgefleet/edgefleet/fleet"
)

// Vendor and product names, for formats that require them.
const (
	vendor  = "Edgefleet"
	product = "Edge"
)

// Encode returns a webhook body with the events as a JSON array or as one event per line.
func Encode(s fleet.IntegrationSpec, evs []fleet.Event) (body []byte, contentType string, err error) {
	all := make([][]byte, len(evs))
	for i, e := range evs {
		if all[i], err = encodeOne(s.Format, e); err != nil {
			return nil, "", err
		}
	}
	lines := append(bytes.Join(all, []byte("\n")), '\n')
	switch {
	case s.Format == fleet.FormatCEF:
		return lines, "text/plain; charset=utf-8", nil
	case s.NDJSON:
		return lines, "application/x-ndjson", nil
	}
	return append(append([]byte("["), bytes.Join(all, []byte(","))...), ']'), "application/json", nil
}

// encodeOne encodes an event as a single line.
func encodeOne(f fleet.EventFormat, e fleet.Event) ([]byte, error) {
	switch f { //nolint:exhaustive // the other formats have no single-event encoding
	case fleet.FormatJSON:
		return json.Marshal(e)
	case fleet.FormatECS:
		return json.Marshal(ecs(e))
	case fleet.FormatOCSF:
		return json.Marshal(ocsf(e))
	case fleet.FormatCEF:
		return []byte(cef(e)), nil
	}
	return nil, fleet.Invalid("format", "format %s cannot encode a single event", f)
}

// titles holds the display names of attack types.
var titles = map[fleet.AttackType]string{
	fleet.AttackSQLi: "SQL injection", fleet.AttackXSS: "Cross-site scripting",
	fleet.AttackRCE: "Remote code execution", fleet.AttackPTrav: "Path traversal",
	fleet.AttackXXE: "XML external entity", fleet.AttackSSRF: "Server-side request forgery",
	fleet.AttackSSTI: "Template injection", fleet.AttackSSI: "Server-side includes",
	fleet.AttackLDAPi: "LDAP injection", fleet.AttackNoSQLi: "NoSQL injection", fleet.AttackCRLF: "CRLF injection",
	fleet.AttackRedir:   "Open redirect",
	fleet.AttackScanner: "Vulnerability scanner", fleet.AttackProtocol: "Protocol attack",
	fleet.AttackInfoLeak: "Information leak", fleet.AttackVPatch: "Virtual patch", fleet.AttackCustom: "Custom rule",
	fleet.AttackTrigger: "Trigger", fleet.AttackIncident: "Incident", fleet.AttackIntegration: "Integration stopped",
	fleet.AttackUninspected: "Uninspected requests",
}

func title(t fleet.AttackType) string {
	if name := titles[t]; name != "" {
		return name
	}
	return string(t)
}

var (
	cefHeader = strings.NewReplacer(`\`, `\\`, `|`, `\|`, "\r", " ", "\n", " ")
	cefValue  = strings.NewReplacer(`\`, `\\`, `=`, `\=`, "\r", `\r`, "\n", `\n`)
)

// cef encodes e in ArcSight Common Event Format, version 0.
func cef(e fleet.Event) string {
	severity := map[fleet.Severity]int{"critical": 10, "error": 7, "warning": 5, "notice": 3}[e.Severity()]
	var b strings.Builder
	// strings.Builder writes never fail
	_, _ = fmt.Fprintf(&b, "CEF:0|%s|%s|1|%s|%s|%d|", vendor, product, cefHeader.Replace(string(e.Type)),
		cefHeader.Replace(title(e.Type)), severity)
	first := true
	for _, f := range [][2]string{
		{"rt", strconv.FormatInt(e.Time.UnixMilli(), 10)},
		{"externalId", string(e.ID)},
		{"act", string(e.Status)},
		{"src", e.ClientIP},
		{"spt", strconv.Itoa(int(e.ClientPort))},
		{"dhost", string(e.Host)},
		{"requestMethod", e.Method},
		{"request", e.Path},
		{"outcome", strconv.Itoa(e.ResponseStatus)},
		{"dvchost", string(e.NodeID)},
		{"cs1Label", "rules"},
		{"cs1", strings.Join(ruleIDs(e), " ")},
		{"cs2Label", "parameter"},
		{"cs2", e.Parameter},
		{"cs3Label", "requestId"},
		{"cs3", e.RequestID},
		{"msg", strings.Join(e.Payloads, " ")},
	} {
		if f[1] == "" {
			continue
		}
		if !first {
			b.WriteByte(' ')
		}
		first = false
		b.WriteString(f[0] + "=" + cefValue.Replace(f[1]))
	}
	return b.String()
}

func ruleIDs(e fleet.Event) []string {
	ids := make([]string, len(e.Rules))
	for i, r := range e.Rules {
		ids[i] = r.ID
	}
	return ids
}

type object map[string]any

// source returns the client object. The schemas use different keys for the location and the country.
func source(e fleet.Event, locationKey, countryKey string) object {
	o := object{"ip": e.ClientIP, "port": e.ClientPort}
	if e.Country != "" {
		o[locationKey] = object{countryKey: e.Country}
	}
	return o
}

// ecs returns e as an Elastic Common Schema document.
func ecs(e fleet.Event) object {
	kind := "allowed"
	if e.Status == fleet.Blocked {
		kind = "denied"
	}
	severity := map[fleet.Severity]int{"critical": 4, "error": 3, "warning": 2, "notice": 1}[e.Severity()]
	doc := object{
		"@timestamp": e.Time.UTC(), "ecs": object{"version": "8.11.0"}, "message": title(e.Type) + " on " + string(e.Host),
		"event": object{
			"id": e.ID, "kind": "alert", "category": []string{"intrusion_detection", "web"}, "type": []string{kind},
			"action": e.Status, "severity": severity,
			"provider": "edgefleet", "dataset": "edgefleet.attack", "code": e.Type,
		},
		"source": source(e, "geo", "country_iso_code"), "destination": object{"domain": e.Host},
		"url": object{"domain": e.Host, "path": e.Path},
		"http": object{
			"request": object{"method": e.Method, "id": e.RequestID}, "response": object{"status_code": e.ResponseStatus},
		},
		"observer":     object{"vendor": vendor, "product": product, "type": "waf", "name": e.NodeID, "version": e.Software},
		"organization": object{"id": e.Tenant},
		"edgefleet": object{
			"parameter": e.Parameter, "payloads": e.Payloads, "rules": e.Rules, "mode": e.Mode, "anomaly_score": e.Score,
		},
	}
	if len(e.Rules) > 0 {
		doc["rule"] = object{"id": e.Rules[0].ID, "name": e.Rules[0].Message}
	}
	if e.TraceID != "" {
		doc["trace"] = object{"id": e.TraceID}
	}
	return doc
}

// ocsf returns e as an OCSF Detection Finding with the security control profile.
func ocsf(e fleet.Event) object {
	const class, create = 2004, 1
	action, disposition := 1, 15 // allowed, detected
	if e.Status == fleet.Blocked {
		action, disposition = 2, 2 // denied, blocked
	}
	severity := map[fleet.Severity]int{"critical": 5, "error": 4, "warning": 3, "notice": 2}[e.Severity()]
	return object{
		"category_uid": 2, "class_uid": class, "activity_id": create, "type_uid": class*100 + create,
		"time": e.Time.UnixMilli(), "severity_id": severity,
		"metadata": object{
			"version": "1.4.0", "profiles": []string{"security_control"}, "uid": e.ID,
			"product": object{"vendor_name": vendor, "name": product, "version": e.Software},
		},
		"finding_info": object{"uid": e.ID, "title": title(e.Type), "types": []fleet.AttackType{e.Type}},
		"action_id":    action, "disposition_id": disposition, "is_alert": true,
		"message": title(e.Type) + " on " + string(e.Host),
		"evidences": []object{{
			"src_endpoint": source(e, "location", "country"), "dst_endpoint": object{"hostname": e.Host},
			"url": object{"hostname": e.Host, "path": e.Path},
			"data": object{
				"method": e.Method, "request_id": e.RequestID, "response_status": e.ResponseStatus,
				"parameter": e.Parameter, "payloads": e.Payloads, "rules": e.Rules, "node": e.NodeID, "tenant": e.Tenant,
			},
		}},
	}
}
