// SPDX-License-Identifier: Apache-2.0

package join

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/shared/settings"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/lists"
)

const plannedFleet = `server = "https://bao.example.test:8200"
[host.keylime]
verifier = "keylime.test"
registrar = "keylime.test"
tenant = "keylime.test"
[host.web]
nginx.names = "web.test"
agent.names = "agent.test"
`

// The planner sees only checksums of a host's settings, so it has to predict what computeChange decides. It
// may announce too much, but a renewal that it omits restarts a service without warning. This test adds
// each variant to a host's table, and removes it.
func TestPlanAnnouncesEveryRenewal(t *testing.T) {
	variants := []string{
		"",
		"nginx.key = 'file'",
		"nginx.key = 'sealed'",
		"nginx.files.owner = 'www-data'",
		"nginx.service.action = 'restart'",
		"nginx.service.reload = ['/bin/hook']",
		"nginx.service.probe = '127.0.0.1:8443'",
		"seal.pcrs = [4]",
		"seal.policy = 'none'",
		"alarm.command = ['/bin/true']",
		"apache = 'other.test'",
		"tls-client = 'other.test'",
		"tls-client = 'other.test'\nseal.pcrs = [4]",
		"tenant = 'tenant.test'",
		"tenant = 'tenant.test'\nauto_quarantine = true",
		"agent.key = 'file'",
		"attest = true",
		"attest = false",
		"attest = true\naddress = '192.0.2.1'",
		"agent_version = '0.2.10'",
		"secrets = 'wifi'",
	}
	// A certificate that leaves the file stays installed, so any other edit may renew it.
	replacedByAll := []string{"", "apache = 'other.test'", "tenant = 'tenant.test'"}
	files := map[string]*fleet.Fleet{}
	for _, variant := range variants {
		files[variant] = must.Get(fleet.Parse("fleet.toml", []byte(plannedFleet+variant)))(t)
	}
	renewals := 0
	for _, before := range variants {
		host := newPlannedHost(t, files[before])
		targets := []string{""}
		if slices.Contains(replacedByAll, before) {
			targets = variants
		}
		for _, after := range targets {
			for _, prune := range []bool{false, true} {
				lines, renewed := host.planAndJoin(files[after], prune)
				renewals += len(renewed)
				for _, name := range renewed {
					if !announcesRenewal(lines, files[after].Find("web"), name) {
						t.Errorf("from %q to %q, prune=%t: the host renews %s, but the plan is %q", before, after, prune, name, lines)
					}
				}
			}
		}
	}
	if renewals == 0 {
		t.Error("no edit renews anything")
	}
}

func announcesRenewal(lines []string, entry *fleet.Host, name string) bool {
	cert, _ := program.CertificateByName(name)
	switch {
	case hasLine(lines, name+": renew"):
		return true
	case entry.Runs(name):
		return false
	case hasLine(lines, "renew the host's other certificates too"):
		return true
	}
	return cert.Keylime && hasLine(lines, "renew the host's other Keylime certificates too")
}

func hasLine(lines []string, prefix string) bool {
	return slices.ContainsFunc(lines, func(line string) bool { return strings.HasPrefix(line, prefix) })
}

// A plannedHost is the host "web" after a successful apply, as the host and the planner each see it.
type plannedHost struct {
	t        *testing.T
	entry    *fleet.Host
	has      facts
	observed *planner.Observed
}

func newPlannedHost(t *testing.T, file *fleet.Fleet) *plannedHost {
	h := &plannedHost{t: t, entry: file.Find("web"), observed: observedWithPermissions(t, file)}
	h.has = facts{resolve: config.ParseElsewhere, use: map[string]error{}}
	c := h.join(h.entry.JoinArgs(), Customization{Settings: h.entry.Settings})
	h.has.text = c.configText
	h.has.record = c.settings.Record

	r := report.Report{Version: "v0.3.0", Document: h.observed.Digest, KeylimeSettings: c.config.Keylime.Settings(), Quarantines: c.config.Keylime.Quarantine}
	settings.AddToReport(&r, c.settings.Record, h.entry.Settings)
	for _, secret := range c.config.Secrets {
		r.Secrets = append(r.Secrets, report.Secret{Name: secret.Name})
	}
	now := h.observed.Time
	for _, cert := range h.entry.Certificates() {
		h.has.installed = append(h.has.installed, cert.Name)
		h.has.use[cert.Name] = nil
		r.Certificates = append(r.Certificates, report.Certificate{Name: cert.Name, Serial: cert.Name, State: report.Served})
		h.observed.InstalledCerts[cert.Name] = &x509.Certificate{
			Subject: pkix.Name{CommonName: cert.Names[0]}, DNSNames: cert.Names, NotBefore: now, NotAfter: now.Add(cert.TTL),
		}
	}
	h.observed.Hosts["web"] = openbao.Host{
		Name: "web", State: openbao.StateActive, Roles: []string{h.observed.Role}, LastSeen: now,
		TPMIDs: []attest.TPMID{attest.TPMID("sha256-" + strings.Repeat("a", 64))}, Report: &openbao.Report{Report: r},
	}
	// A plan that renews everything anyway would hide every omission.
	if lines, renewed := h.planAndJoin(file, false); len(renewed) > 0 {
		t.Fatalf("an unchanged file renews %q: %q", renewed, lines)
	}
	return h
}

// observedWithPermissions returns the state of an OpenBao that has the PKI roles and policies for file.
func observedWithPermissions(t *testing.T, file *fleet.Fleet) *planner.Observed {
	o := planner.NewObserved(openbao.Fleet{
		Addresses: []string{"https://bao.example.test:8200"}, AuthPath: defaultMount, Role: "omen",
		PKI: joindoc.Mount{Path: "pki_int"}, KeylimeClients: &joindoc.Mount{Path: config.DefaultClientPath}})
	o.Digest = "current"
	o.Time = time.Now()
	for _, c := range must.Get(planner.Compare(file, o, planner.Options{NoSSH: true}))(t).Changes() {
		var fields map[string]any
		convertJSON(t, c.Data, &fields)
		if mount, name, isRole := strings.Cut(c.Path, "/roles/"); isRole {
			o.Roles[c.Path] = must.Get(pkirole.ParseRole(mount, name, fields))(t)
		}
		if host, isPolicy := strings.CutPrefix(c.Path, "sys/policies/acl/omen-host-"); isPolicy {
			o.Policies[host] = fields["policy"].(string)
		}
	}
	return o
}

func convertJSON(t *testing.T, from, to any) {
	decoder := json.NewDecoder(bytes.NewReader(must.Get(json.Marshal(from))(t)))
	decoder.UseNumber() // as OpenBao's client does
	must.OK(t, decoder.Decode(to))
}

// planAndJoin returns the host's plan for file, and the installed certificates that the host renews if it
// follows that plan. It leaves h unchanged.
func (h *plannedHost) planAndJoin(file *fleet.Fleet, prune bool) (lines, renewed []string) {
	diff := must.Get(planner.Compare(file, h.observed, planner.Options{Prune: prune}))(h.t)
	var planned struct {
		Hosts []struct {
			Host, SSH string
			Renews    []string
		}
		Remarks []string
	}
	convertJSON(h.t, diff, &planned)
	last := len(planned.Hosts) - 1 // the hosts are sorted by name
	web := planned.Hosts[last]
	if web.Host != "web" || web.SSH == "" {
		return nil, nil
	}
	lines = diff.Hosts[last].Lines()
	entry := file.Find("web")
	custom := Customization{Settings: must.Get(settings.Parse(entry.Settings.String()))(h.t), Prune: prune, Renew: web.Renews}
	for _, name := range h.has.installed {
		if prune && !entry.Runs(name) {
			custom.Remove = append(custom.Remove, name)
		}
	}
	c := h.join(append(entry.JoinArgs(), h.negatedArgs(entry, planned.Remarks)...), custom)
	return lines, lists.Filter(c.renew, func(name string) bool { return slices.Contains(h.has.installed, name) })
}

// negatedArgs returns the join arguments that remove what entry no longer has, except for what the plan's
// warnings list as kept.
func (h *plannedHost) negatedArgs(entry *fleet.Host, warnings []string) (args []string) {
	for _, extra := range lists.Subtract(h.entry.Extras(), entry.Extras()...) {
		switch {
		case entry.KeylimeSettings[extra.Name] != "": // the new value replaces the old one
		case hasLine(warnings, "web still has the setting "+extra.String()):
		default:
			extra.Negated = true
			args = append(args, extra.String())
		}
	}
	return args
}

func (h *plannedHost) join(args []string, custom Customization) *change {
	programs, extras, err := program.SplitArgs(args)
	must.OK(h.t, err)
	edits := must.Get(documentEdits(&h.observed.Document, programs, "/etc/omen-agent/join"))(h.t)
	j := &Join{Command: Command{Programs: programs, Extras: extras}, Customization: custom}
	return must.Get(j.computeChange(h.t.Context(), &hostState{facts: &h.has}, edits, nil))(h.t)
}
