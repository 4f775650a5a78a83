// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/testutil/listenerca"
)

// outcome returns the lines of a plan, its gaps with their join lines, and its remarks.
func outcome(diff *Diff) []string {
	lines := said(diff)
	for _, g := range diff.Gaps {
		lines = append(lines, strings.TrimSpace("! "+g.Problem+" "+strings.Join(g.Join, " ")))
	}
	return lines
}

// having is an OpenBao whose host a has all that these lines of the file give it.
func having(t *testing.T, lines string) *Observed {
	t.Helper()
	there := serving(t)
	there.KV = openbao.KVVersion2
	file := parsed(t, oneHost+lines)
	for _, c := range compared(t, file, there, Options{NoSSH: true}).Changes() {
		there.make(c)
	}
	h, r := file.Hosts[0], there.Hosts["a"].Report
	for _, name := range h.Secrets {
		r.Secrets = append(r.Secrets, report.Secret{Name: name, State: report.SecretPresent})
	}
	if h.Trust == On {
		r.SystemRoots, r.TrustsAnyName = []string{"root"}, h.AnyName
	}
	return there
}

func TestExtras(t *testing.T) {
	const (
		again  = "~ a  joins again by ssh to root@a"
		restic = "secrets = [\"restic\"]\n"
		trust  = "trust = true\n"
		change = "trust: " + program.TrustChangeNote
		reach  = "trust: " + program.TrustReachNote
		wide   = "trust = \"any name\"\n"
	)
	state := func(s report.SecretState) func(*Observed) {
		return func(o *Observed) { o.Hosts["a"].Report.Secrets[0].State = s }
	}
	for name, c := range map[string]struct {
		had, file string
		prune     bool
		bend      func(*Observed)
		want      []string
	}{
		"as the file says":           {had: restic + trust, file: restic + trust},
		"a new secret":               {file: restic, want: []string{again + "; may read the secret restic", "! lacks secret:restic nginx secret:restic"}},
		"new trust":                  {file: trust, want: []string{again + "; adds the root to the system trust store", reach, "! lacks trust nginx trust"}},
		"any name, as the file says": {had: wide, file: wide},
		"narrower trust":             {had: wide, file: trust, prune: true, want: []string{again + "; adds the root to the system trust store", reach, "! lacks trust nginx trust"}},
		"wider trust":                {had: trust, file: wide, want: []string{again + "; adds the root to the system trust store", reach, "! lacks trust-any-name nginx trust-any-name"}},
		"any name is taken back":     {had: wide, file: "trust = false\n", want: []string{again, change, "! still has trust-any-name nginx no-trust-any-name"}},
		"an agent without reports": {
			file: trust, bend: func(o *Observed) { h := o.Hosts["a"]; h.Report = nil; o.Hosts["a"] = h },
			want: []string{again + "; adds the root to the system trust store", reach,
				"a: omen-agent must be newer than v0.2 for trust; OpenBao does not know which version it is", "! is not known to have joined with trust nginx trust"},
		},
		"lines are gone": {had: restic + trust, want: []string{
			"a may still read the secret restic: omen apply --prune removes it", "a has also joined with trust: omen apply --prune takes that back",
		}},
		"pruned": {had: restic, prune: true, want: []string{
			again + "; may no longer read the secret restic", "! still has secret:restic nginx no-secret:restic",
		}},
		"trust = false":  {had: trust, file: "trust = false\n", want: []string{again, change, "! still has trust nginx no-trust"}},
		"set up by hand": {had: trust, prune: true, bend: func(o *Observed) { o.Hosts["a"].Report.Document = "" }},
		"a rule of an operator": {prune: true, bend: func(o *Observed) {
			o.Policies["a"] += "path \"kv/data/hosts/a/own\" { capabilities = [\"read\"] }\n"
		}},
		"not fetched": {had: restic, file: restic, bend: state(report.SecretAbsent), want: []string{"! has not fetched the secret restic"}},
		"a bad value": {had: restic, file: restic, bend: state(report.SecretFailed), want: []string{"! cannot use the secret restic"}},
		"no value": {
			had: restic, file: restic, want: []string{"! has no value for the secret restic yet"},
			bend: func(o *Observed) { o.Values["hosts/a/restic"], o.Values["shared/restic"] = false, false },
		},
	} {
		t.Run(name, func(t *testing.T) {
			there := having(t, c.had)
			if c.bend != nil {
				c.bend(there)
			}
			diff := compared(t, parsed(t, oneHost+c.file), there, Options{Prune: c.prune})
			if got := outcome(diff); !slices.Equal(got, c.want) || len(diff.Rules) > 0 {
				t.Errorf("%q, rules %v", got, diff.Rules)
			}
		})
	}
}

func TestExtrasInTheFile(t *testing.T) {
	f := parsed(t, head+"[defaults]\ntrust = true\nsecrets = \"wifi\"\n[group.g]\ntrust = \"any name\"\nsecrets = []\n"+
		"[host.a]\nnginx = \"a.test\"\n[host.b]\ngroup = \"g\"\n[host.c]\ntrust = false\nsecrets = [\"z\", \"y\", \"z\"]\ntenant = \"c.test\"\nquarantine = true\n")
	for i, want := range []string{"nginx secret:wifi trust", "trust-any-name", "tenant secret:y secret:z quarantine"} {
		if got := strings.Join(f.Hosts[i].Words(), " "); got != want {
			t.Errorf("%s: %s", f.Hosts[i].Name, got)
		}
	}
	for line, want := range map[string]string{
		`trust = "yes"`:         "invalid value for trust",
		`secrets = [1]`:         "secrets is not a list of names",
		`secrets = ["a/../b"]`:  "cannot be the name of a secret",
		`secrets = ["*"]`:       "cannot be the name of a secret",
		`secret = ["a"]`:        "did you mean secrets?",
		`no-trust = ["a.test"]`: "unknown key",
		`quarantine = "true"`:   "invalid value for quarantine",
		`quarantine = true`:     "quarantine needs the certificate of Keylime's tenant",
	} {
		if _, err := Parse("fleet.toml", []byte(oneHost+line)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", line, err)
		}
	}
}

// A host that trusts one of the fleet's roots learns of the others without joining again.
func TestRootsAreFollowed(t *testing.T) {
	old, next := newRoot(t), newRoot(t)
	for name, c := range map[string]struct {
		fleet []*x509.Certificate
		host  *x509.Certificate
		joins bool
	}{
		"announced": {[]*x509.Certificate{old, next}, old, false},
		"replaced":  {[]*x509.Certificate{next}, next, false},
		"missed":    {[]*x509.Certificate{next}, old, true},
	} {
		there := serving(t)
		before, r := there.Document, there.Hosts["a"].Report
		r.Document, r.Roots, there.Earlier["before"] = "before", []string{fmt.Sprintf("%x", sha256.Sum256(c.host.Raw))}, &before
		before.PKI.Root = pemOf(old)
		there.PKI.Root = pemOf(c.fleet...)
		if diff := compared(t, parsed(t, oneHost), there, Options{}); diff.Differs() != c.joins {
			t.Errorf("%s: %q", name, outcome(diff))
		}
	}
}

func TestTrustNeedsLimits(t *testing.T) {
	there := serving(t)
	there.PKI.Root = pemOf(newRoot(t))
	_, err := Compare(parsed(t, oneHost+"trust = true\n"), there, Options{})
	if err == nil || !strings.Contains(err.Error(), "pose as any website") {
		t.Error(err)
	}
	if got := said(compared(t, parsed(t, oneHost+"trust = \"any name\"\n"), there, Options{})); !strings.Contains(got[0], "pose as any website") {
		t.Error(got)
	}
}

func TestTrustCaveatsAppearOncePerPlan(t *testing.T) {
	there := serving(t)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	limited := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, PermittedDNSDomains: []string{"example.test"}}
	der, err := x509.CreateCertificate(rand.Reader, limited, limited, key.Public(), key)
	if err != nil {
		t.Fatal(err)
	}
	there.PKI.Root = string(listenerca.CertificatePEM(der))
	file := parsed(t, oneHost+"trust = true\n[host.b]\nnginx = \"b.example.test\"\ntrust = true\n")
	want := []string{"trust: " + program.TrustReachNote, "trust: " + program.TrustLimitNote}
	got := Where(compared(t, file, there, Options{}).Remarks, func(note string) bool { return strings.HasPrefix(note, "trust: ") })
	if !slices.Equal(got, want) {
		t.Errorf("the notes are %q, want %q", got, want)
	}
}

func newRoot(t *testing.T) *x509.Certificate {
	t.Helper()
	ca, err := listenerca.New("root")
	if err != nil {
		t.Fatal(err)
	}
	return (&joindoc.Mount{Root: string(ca.PEM())}).Roots()[0]
}

func pemOf(roots ...*x509.Certificate) (text string) {
	for _, root := range roots {
		text += string(listenerca.CertificatePEM(root.Raw))
	}
	return text
}
