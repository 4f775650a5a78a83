// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/x509"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
)

const oneHost = head + "[host.a]\nnginx = [\"a.test\"]\n"

// serving is an OpenBao whose host a reports that it serves what oneHost says.
func serving(t *testing.T) *Observed {
	t.Helper()
	there := empty()
	for _, c := range compared(t, parsed(t, oneHost), there, Options{NoSSH: true}).Changes() {
		there.make(c)
	}
	there.Digest, there.Installed["01"] = "now", &x509.Certificate{DNSNames: []string{"a.test"}}
	there.Hosts["a"] = openbao.Host{
		Name: "a", State: openbao.Active, TPMIDs: []attest.TPMID{tpmA}, Roles: []string{"omen"}, LastSeen: time.Now(),
		Report: &openbao.Report{Report: report.Report{
			Version: "v0.3.0", Document: "now", Certificates: []report.Certificate{{Name: "nginx", Serial: "01", State: report.Served}},
		}},
	}
	return there
}

func TestGaps(t *testing.T) {
	const joinsAgain, renews = "~ a  joins again by ssh to root@a", "~ a  renews nginx by ssh to root@a"
	type record = *openbao.Host
	for name, c := range map[string]struct {
		file    string // more lines for the host
		options Options
		bend    func(*Observed, record)
		want    []string
		differs bool
	}{
		"as the file says": {},
		"no report":        {bend: func(_ *Observed, h record) { h.Report = nil }, want: []string{"unknown a"}},
		"its login was lost": {
			bend: func(_ *Observed, h record) { h.Report, h.LastSeen, h.AKName = nil, time.Time{}, "00" }, want: []string{"unknown a"},
		},
		"not served": {
			bend: func(_ *Observed, h record) { h.Report.Certificates[0].State = report.NotServed },
			want: []string{"! does not serve its certificate for nginx"},
		},
		"switched off for two days": {
			bend: func(o *Observed, _ record) { clear(o.Installed); o.Time = time.Now().Add(48 * time.Hour) },
			want: []string{"! has an expired certificate for nginx"},
		},
		"a program is missing": {
			bend: func(_ *Observed, h record) { h.Report.Certificates = nil },
			want: []string{joinsAgain, "! has no certificate for nginx"}, differs: true,
		},
		"the same without ssh": {
			file: "tpm = \"" + tpmA + "\"\n", bend: func(_ *Observed, h record) { h.Report.Certificates = nil },
			want: []string{"! has no certificate for nginx"}, differs: true,
		},
		"set up by hand": {bend: func(_ *Observed, h record) { h.Report.Document, h.Report.Certificates = "", nil }},
		"an old name": {
			bend: func(o *Observed, _ record) { o.Installed["01"].DNSNames = []string{"old.test"} },
			want: []string{renews, "! has no a.test in its certificate for nginx"}, differs: true,
		},
		"a name too many": {
			bend: func(o *Observed, _ record) { o.Installed["01"].DNSNames = []string{"a.test", "old.test"} },
			want: []string{renews, "! still has old.test in its certificate for nginx"}, differs: true,
		},
		"a certificate that OpenBao does not keep": {bend: func(o *Observed, _ record) { clear(o.Installed) }},
		"a program was taken away": {
			bend: func(_ *Observed, h record) {
				h.Report.Certificates = append(h.Report.Certificates, report.Certificate{Name: "haproxy", Serial: "02", State: report.Served})
			},
			want: []string{"! still has haproxy, which is not renewed any more"}, differs: true,
		},
		"other addresses": {
			bend: func(_ *Observed, h record) { h.Report.Document = "before" },
			want: []string{joinsAgain, "! has other addresses or CAs of OpenBao than the fleet"}, differs: true,
		},
		"only a CA for Keylime is new": {bend: func(o *Observed, h record) {
			before := o.Document
			before.KeylimeClients, h.Report.Document, o.Earlier["before"] = nil, "before", &before
		}},
		"quarantined": {
			options: Options{Version: "0.4.0"}, bend: func(_ *Observed, h record) { h.State = "quarantined" },
			want: []string{"! is quarantined", "! has omen-agent v0.3.0"},
		},
		"an older agent": {
			options: Options{Version: "0.4.0~rc1"}, differs: true,
			want: []string{"~ a  omen-agent v0.3.0 → 0.4.0~rc1", "! has omen-agent v0.3.0"},
		},
		"a newer agent": {options: Options{Version: "0.3.0~rc1"}},
		"a named host": {
			options: Options{Version: "0.2.0", Named: []string{"a"}}, differs: true,
			want: []string{"~ a  is looked at by ssh to root@a; omen-agent v0.3.0 → 0.2.0"},
		},
		"a policy without the rule": {
			bend: func(o *Observed, _ record) { o.Policies["a"] = rules("pki_int/roles/a.nginx") }, want: []string{"rule a"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			there := serving(t)
			if h := there.Hosts["a"]; c.bend != nil {
				c.bend(there, &h)
				there.Hosts["a"] = h
			}
			diff := compared(t, parsed(t, oneHost+c.file), there, c.options)
			got := said(diff)
			for _, g := range diff.Gaps {
				got = append(got, "! "+g.Problem)
			}
			for _, host := range diff.Unknown {
				got = append(got, "unknown "+host)
			}
			for host := range diff.Rules {
				got = append(got, "rule "+host)
			}
			if !slices.Equal(got, c.want) || diff.Differs() != c.differs {
				t.Errorf("%q, differs %t", got, diff.Differs())
			}
		})
	}
}

func TestRemovalNamesTheLines(t *testing.T) {
	if got := removal("haproxy"); !strings.Contains(got, "first:\nbind :443 ssl crt …/haproxy.pem\nthen remove") {
		t.Error(got)
	}
}

// Wherever a renaming stops, no name is two hosts', and the next plan ends in the same records.
func TestRename(t *testing.T) {
	const added = "path \"kv/web\" { capabilities = [\"read\"] }\n"
	file := parsed(t, head+"[host.db]\nwas = \"a\"\nnginx = [\"db.test\"]\n[host.b]\ntpm = \""+tpm("b")+"\"\nnginx = [\"a.test\"]\n")
	for stop := 0; ; stop++ {
		there := serving(t)
		there.Policies["a"] += added
		first := compared(t, file, there, Options{NoSSH: true})
		if d := cmp.Diff("~ db  is the new name of a; may have db.test for nginx; may no longer have a.test for nginx", said(first)[1]); d != "" {
			t.Fatal(d)
		}
		if stop > len(first.Changes()) {
			break
		}
		for _, c := range slices.Concat(first.Changes()[:stop], compared(t, file, after(t, there, first.Changes()[:stop]), Options{NoSSH: true}).Changes()) {
			there.make(c)
			for name, hosts := range there.allowed() {
				if len(hosts) > 1 {
					t.Fatalf("stopped after %d: %s is of %v", stop, name.Name, hosts)
				}
			}
		}
		left, policy := compared(t, file, there, Options{NoSSH: true}), there.Policies["db"]
		if !left.Empty() || len(there.Roles) != 2 || there.Policies["a"] != "" || !strings.Contains(policy, added) || strings.Contains(policy, "/a") {
			t.Errorf("stopped after %d: %q, roles %v, policies %q", stop, said(left), there.Roles, there.Policies)
		}
	}
}
