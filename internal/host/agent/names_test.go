// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// many are names of one letter more than the last.
func many(n int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprintf(`"a%d.test"`, i)
	}
	return strings.Join(all, ",")
}

// TestLiteralNames: what a role lists is asked for, and of a role that allows more than it
// lists nothing is.
func TestLiteralNames(t *testing.T) {
	for text, want := range map[string]string{
		`"allowed_domains":["localhost","Web.test","www.test","web.test"]`:                                                               "web.test localhost www.test",
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["10.0.0.3/32","fd00::3/128","::ffff:10.0.0.3/128"]`: "web.test 10.0.0.3 fd00::3",
		`"allowed_domains":["web.test"],"allow_ip_sans":false,"allowed_ip_sans_cidr":["10.0.0.3/32"]`:                                    "web.test",
		`"allowed_domains":["` + strings.Repeat("a", 63) + `.test","web.test"]`:                                                          "web.test " + strings.Repeat("a", 63) + ".test",
		`"allowed_domains":[` + many(100) + `]`:                                                                                          strings.ReplaceAll(strings.ReplaceAll(many(100), `"`, ""), ",", " "),
		`"allowed_domains":[` + many(101) + `]`:                                                                                          "!101 names and addresses, at most 100",
		`"allowed_domains":[]`:                                                                                                           "!lists only localhost",
		`"allowed_domains":["localhost"]`:                                                                                                "!lists only localhost",
		`"allowed_domains":["` + strings.Repeat("a", 63) + `.test"]`:                                                                     "!more than 64",
		`"allowed_domains":["web.test","*.test"]`:                                                                                        "!no wildcard",
		`"allowed_domains":["web*.test"]`:                                                                                                "!no wildcard",
		`"allowed_domains":["web.test\n"]`:                                                                                               "!is not a host name",
		`"allowed_domains":["10.0.0.3"]`:                                                                                                 "!looks like an IP address",
		`"allowed_domains":["{{identity.entity.name}}.test"]`:                                                                            "!is not a host name",
		`"allowed_domains":["web.test"],"allowed_domains_template":true`:                                                                 "!templates",
		`"allowed_domains":["web.test"],"allow_subdomains":true`:                                                                         "!allow_subdomains",
		`"allowed_domains":["web.test"],"allow_any_name":true`:                                                                           "!allow_any_name",
		`"allowed_domains":["web.test"],"allow_bare_domains":false`:                                                                      "!allow_bare_domains",
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["10.0.0.0/8"]`:                                      `!"10.0.0.0/8" is not one address`,
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["0.0.0.0/32"]`:                                      "!not the address of a host",
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["x"]`:                                               "!is not one address",
	} {
		var role pkirole.Role
		if err := json.Unmarshal([]byte(`{"allow_bare_domains":true,`+text+`}`), &role); err != nil {
			t.Fatal(err)
		}
		found, err := literal(&role)
		if fault, wrong := strings.CutPrefix(want, "!"); wrong {
			if err == nil || !strings.Contains(err.Error(), fault) || !strings.Contains(errhint.Of(err), "common_name") {
				t.Errorf("%.100s: %v (%s), want %s", text, err, errhint.Of(err), fault)
			}
			continue
		}
		if err != nil {
			t.Errorf("%.100s: %v", text, err)
			continue
		}
		got := slices.Clone(found.DNS)
		for _, ip := range found.IP {
			got = append(got, ip.String())
		}
		if diff := cmp.Diff(want, strings.Join(got, " ")); diff != "" {
			t.Errorf("%.100s: %s", text, diff)
		}
	}
}

// byWord reads a configuration that names a program, and no name.
func byWord(t *testing.T) *config.Certificate {
	t.Helper()
	path := filepath.Join(t.TempDir(), "agent.toml")
	if err := os.WriteFile(path, []byte("[[certificate]]\nname = \"nginx\"\nprofile = \"nginx\"\nkey = \"file\"\n[certificate.service]\naction = \"none\"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Read(path)
	if err != nil {
		t.Fatal(err)
	}
	return &c.Certificates[0]
}

// TestReadNames: one login over no key, one signature of the TPM, and the names are kept. A
// role that says nothing leaves those of before, and says why.
func TestReadNames(t *testing.T) {
	s := newServer(t)
	p := newProver(t, s)
	p.install = &install.Installer{Root: t.TempDir(), StateDir: "/state"}
	p.config.Certificates = []config.Certificate{*byWord(t)}
	if _, err := p.login(t, nil); err != nil { // makes the keys of the TPM
		t.Fatal(err)
	}
	before := s.asked("login")
	if !p.LastLogin().IsZero() || p.State().Certificates[0].Wanted.CommonName != "" {
		t.Errorf("read at %s: %+v", p.LastLogin(), p.State().Certificates[0].Wanted)
	}
	s.role = `{"allowed_domains":["localhost","web.test"],"allow_bare_domains":true}`
	if err := p.CheckIn(t.Context()); err != nil {
		t.Fatal(err)
	}
	if got := p.State().Certificates[0].Wanted; got.CommonName != "web.test" || !slices.Equal(got.DNS, []string{"localhost"}) || time.Since(p.LastLogin()) > time.Minute {
		t.Errorf("read at %s: %+v", p.LastLogin(), got)
	}
	if n := s.asked("login") - before; n != 1 || len(s.logins[len(s.logins)-1].Keys) != 0 {
		t.Errorf("%d logins, the last over %d keys", n, len(s.logins[len(s.logins)-1].Keys))
	}
	if remarks := p.State().Remarks; len(remarks) != 0 {
		t.Errorf("%q", remarks)
	}
	for role, words := range map[string]string{"": "permission denied", `{"allow_any_name":true}`: "allow_any_name"} {
		s.role = role
		err := p.CheckIn(t.Context())
		if !Unnamed(err) || !Refused(err) || result(err) != RenewalRefused || !strings.Contains(err.Error(), words) {
			t.Errorf("%v, want one about %s", err, words)
		}
		if got := p.State().Certificates[0].Wanted; got.CommonName != "web.test" || len(p.State().Remarks) != 1 || !strings.Contains(p.State().Remarks[0], words) {
			t.Errorf("%q, names of %+v", p.State().Remarks, got)
		}
	}
}

// TestRoleIsReadOnceMore: a name that goes between the reading and the signing costs one more
// of each, and no renewal that never ends.
func TestRoleIsReadOnceMore(t *testing.T) {
	s := newServer(t)
	p := newProver(t, s)
	p.install = &install.Installer{Root: t.TempDir(), StateDir: "/state"}
	session, err := p.login(t, nil)
	if err != nil {
		t.Fatal(err)
	}
	key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
	if err != nil {
		t.Fatal(err)
	}
	c := byWord(t)
	c.TTL.Duration = time.Hour
	o := &order{cert: c, key: key}
	s.role = `{"allowed_domains":["web.test","gone.test"],"allow_bare_domains":true}`
	r := p.renewalOf(o)
	r.session = session
	err = r.sign(t.Context())
	if !bao.NotAllowed(err) || s.asked("roles/spire.nginx") != 2 || s.asked("sign/spire.nginx") != 2 {
		t.Errorf("%v after %v", err, s.paths)
	}
	s.role = ""
	if err := r.sign(t.Context()); err != nil || !Unnamed(o.unnamed) {
		t.Errorf("a role that is gone meanwhile: %v, %v", err, o.unnamed)
	}
}

// TestMoreNames: a renewal that did not bring a name is not repeated, but names may change twice
// within the hour.
func TestMoreNames(t *testing.T) {
	a, root := several(t)
	c := *byWord(t)
	c.ForUsage, c.TTL.Duration, a.log = config.Client, time.Hour, slog.New(slog.DiscardHandler)
	a.config.Certificates = []config.Certificate{c}
	if err := os.MkdirAll(filepath.Join(root, "etc/nginx"), 0o755); err != nil {
		t.Fatal(err)
	}
	a.mustDeploy(t) // for web.test
	role := func(names ...string) { a.remember(func(m *memory) { put(&m.Names, c.Name, roleNames{DNS: names}) }) }
	for range 2 {
		role("web.test")
		wantDue(t, a, "")
		role("web.test", "new.test")
		r := a.ordered(t)
		r.reasons = wantDue(t, a, causeNames, c.Name).Next.Reasons
		outcome, err := r.deploy(t.Context())
		r.record(t.Context(), outcome, err)
		wantDue(t, a, "")
	}
}

// TestUnnamedIsNotAll: what was not served is told first, whatever had no names beside it.
func TestUnnamedIsNotAll(t *testing.T) {
	unnamed := step.Wrap(StepSign, "a", errUnnamed)
	if !Unnamed(unnamed) || Unnamed(errors.Join(step.Wrap(StepProbe, "b", errors.New("not served")), unnamed)) {
		t.Error("taken for another")
	}
}
