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
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/issuer"
)

// quotedNames returns n distinct DNS names as a comma-separated list of JSON strings.
func quotedNames(n int) string {
	names := make([]string, n)
	for i := range names {
		names[i] = fmt.Sprintf(`"a%d.test"`, i)
	}
	return strings.Join(names, ",")
}

// The table maps the JSON of a role to the expected names. If the expected value starts with "!",
// the rest is a substring of the expected error.
func TestListedNames(t *testing.T) {
	for roleJSON, want := range map[string]string{
		`"allowed_domains":["localhost","Web.test","www.test","web.test"]`:                                                               "web.test localhost www.test",
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["10.0.0.3/32","fd00::3/128","::ffff:10.0.0.3/128"]`: "web.test 10.0.0.3 fd00::3",
		`"allowed_domains":["web.test"],"allow_ip_sans":false,"allowed_ip_sans_cidr":["10.0.0.3/32"]`:                                    "web.test",
		`"allowed_domains":["` + strings.Repeat("a", 63) + `.test","web.test"]`:                                                          "web.test " + strings.Repeat("a", 63) + ".test",
		`"allowed_domains":[` + quotedNames(100) + `]`:                                                                                   strings.ReplaceAll(strings.ReplaceAll(quotedNames(100), `"`, ""), ",", " "),
		`"allowed_domains":[` + quotedNames(101) + `]`:                                                                                   "!101 names and addresses, but at most 100",
		`"allowed_domains":[]`:                                                                      "!lists only localhost",
		`"allowed_domains":["localhost"]`:                                                           "!lists only localhost",
		`"allowed_domains":["` + strings.Repeat("a", 63) + `.test"]`:                                "!more than 64",
		`"allowed_domains":["web.test","*.test"]`:                                                   "!no wildcard",
		`"allowed_domains":["*.Web.test","web.test"]`:                                               "*.web.test web.test",
		`"allowed_domains":["web*.test"]`:                                                           "!is not a host name",
		`"allowed_domains":["web.test\n"]`:                                                          "!is not a host name",
		`"allowed_domains":["10.0.0.3"]`:                                                            "!looks like an IP address",
		`"allowed_domains":["{{identity.entity.name}}.test"]`:                                       "!is not a host name",
		`"allowed_domains":["web.test"],"allowed_domains_template":true`:                            "!templates",
		`"allowed_domains":["web.test"],"allow_subdomains":true`:                                    "!allow_subdomains",
		`"allowed_domains":["web.test"],"allow_any_name":true`:                                      "!allow_any_name",
		`"allowed_domains":["web.test"],"allow_bare_domains":false`:                                 "!allow_bare_domains",
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["10.0.0.0/8"]`: `!"10.0.0.0/8" is not a single IP address`,
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["0.0.0.0/32"]`: "!not the address of a host",
		`"allowed_domains":["web.test"],"allow_ip_sans":true,"allowed_ip_sans_cidr":["x"]`:          "!is not a single IP address",
	} {
		var role pkirole.Role
		must.OK(t, json.Unmarshal([]byte(`{"allow_bare_domains":true,`+roleJSON+`}`), &role))
		names, err := listedNames(&role)
		if wantErr, expectsErr := strings.CutPrefix(want, "!"); expectsErr {
			if err == nil || !strings.Contains(err.Error(), wantErr) || !strings.Contains(errhint.Of(err), "common_name") {
				t.Errorf("%.100s: %v (%s), want %s", roleJSON, err, errhint.Of(err), wantErr)
			}
			continue
		}
		if err != nil {
			t.Errorf("%.100s: %v", roleJSON, err)
			continue
		}
		got := slices.Clone(names.DNS)
		for _, ip := range names.IP {
			got = append(got, ip.String())
		}
		if diff := cmp.Diff(want, strings.Join(got, " ")); diff != "" {
			t.Errorf("%.100s: %s", roleJSON, diff)
		}
	}
}

func TestWildcardsNeedLiteralRoleAndOtherProfileThanKeylime(t *testing.T) {
	for name, tc := range map[string]struct {
		profile, fields, want string
	}{
		"literal":    {config.General, `"allow_wildcard_certificates":true`, ""},
		"not signed": {config.General, `"allow_wildcard_certificates":false`, "needs allow_wildcard_certificates"},
		"pattern":    {config.General, `"allow_wildcard_certificates":true,"allow_glob_domains":true`, "allow_glob_domains=false"},
		"Keylime":    {"keylime-agent", `"allow_wildcard_certificates":true`, "Keylime's certificates cannot have"},
	} {
		var role pkirole.Role
		must.OK(t, json.Unmarshal([]byte(`{"allow_bare_domains":true,"allowed_domains":["*.web.test"],`+tc.fields+`}`), &role))
		err := checkWildcards(&config.Certificate{Profile: tc.profile}, &role)
		if (err == nil) != (tc.want == "") || err != nil && !strings.Contains(err.Error(), tc.want) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// nginxProfileCert returns a certificate that uses the nginx profile, and takes its names from the
// PKI role.
func nginxProfileCert(t *testing.T) *config.Certificate {
	t.Helper()
	path := filepath.Join(t.TempDir(), "agent.toml")
	must.OK(t, os.WriteFile(path, []byte("[[certificate]]\nname = \"nginx\"\nprofile = \"nginx\"\nkey = \"file\"\n[certificate.service]\naction = \"none\"\n"), 0o600))
	c, err := config.Read(path)
	must.OK(t, err)
	return &c.Certificates[0]
}

// A check-in logs in once, without binding any keys. If the role later lists no names, the agent
// keeps the cached names and adds a warning.
func TestCheckInCachesRoleNames(t *testing.T) {
	s := newFakeBao(t)
	f := newLoginFixture(t, s)
	f.installer = &install.Installer{Root: t.TempDir(), StateDir: "/state"}
	f.config.Certificates = []config.Certificate{*nginxProfileCert(t)}
	must.Get(f.login(t, nil))(t) // the first login creates the TPM's keys
	before := s.countRequests("login")
	if !f.LastLogin().IsZero() || f.State().Certificates[0].Config.CommonName != "" {
		t.Errorf("read at %s: %+v", f.LastLogin(), f.State().Certificates[0].Config)
	}
	s.roleJSON = `{"allowed_domains":["localhost","web.test"],"allow_bare_domains":true}`
	must.OK(t, f.CheckIn(t.Context()))
	if got := f.State().Certificates[0].Config; got.CommonName != "web.test" || !slices.Equal(got.DNS, []string{"localhost"}) || time.Since(f.LastLogin()) > time.Minute {
		t.Errorf("read at %s: %+v", f.LastLogin(), got)
	}
	if n := s.countRequests("login") - before; n != 1 || len(s.logins[len(s.logins)-1].Keys) != 0 {
		t.Errorf("%d logins, the last over %d keys", n, len(s.logins[len(s.logins)-1].Keys))
	}
	if warnings := f.State().Warnings; len(warnings) != 0 {
		t.Errorf("%q", warnings)
	}
	for role, wantErr := range map[string]string{"": "permission denied", `{"allow_any_name":true}`: "allow_any_name"} {
		s.roleJSON = role
		err := f.CheckIn(t.Context())
		if !IsMissingNames(err) || !IsRejected(err) || resultOf(err) != RenewalRefused || !strings.Contains(err.Error(), wantErr) {
			t.Errorf("%v, want one about %s", err, wantErr)
		}
		if got := f.State().Certificates[0].Config; got.CommonName != "web.test" || len(f.State().Warnings) != 1 || !strings.Contains(f.State().Warnings[0], wantErr) {
			t.Errorf("%q, names of %+v", f.State().Warnings, got)
		}
	}
}

// An operator may remove a name from the role just after the agent has read it. The agent must then
// repeat the read and the signing request, but only once.
func TestRejectedNameIsRetriedOnce(t *testing.T) {
	s := newFakeBao(t)
	f := newLoginFixture(t, s)
	f.installer = &install.Installer{Root: t.TempDir(), StateDir: "/state"}
	session, err := f.login(t, nil)
	must.OK(t, err)
	key, err := issuer.NewKey(t.Context(), issuer.ModeFile, nil)
	must.OK(t, err)
	c := nginxProfileCert(t)
	c.TTL.Duration = time.Hour
	o := &order{cert: c, key: key}
	s.roleJSON = `{"allowed_domains":["web.test","gone.test"],"allow_bare_domains":true}`
	r := f.newRenewalWithOrders(o)
	r.session = session
	err = r.signCertificates(t.Context())
	if !bao.IsNameNotAllowed(err) || s.countRequests("roles/spire.nginx") != 2 || s.countRequests("sign/spire.nginx") != 2 {
		t.Errorf("%v after %v", err, s.paths)
	}
	s.roleJSON = ""
	if err := r.signCertificates(t.Context()); err != nil || !IsMissingNames(o.dropErr) {
		t.Errorf("a role that is gone meanwhile: %v, %v", err, o.dropErr)
	}
}

// The agent must not renew repeatedly if the issued certificate still lacks the new name. A second
// change to the role within the hour must trigger another renewal.
func TestNewRoleNameTriggersOneRenewal(t *testing.T) {
	a, root := newAgentWithThreeSets(t)
	c := *nginxProfileCert(t)
	c.ForUsage = config.UsageClient
	c.TTL.Duration = time.Hour
	a.log = slog.New(slog.DiscardHandler)
	a.config.Certificates = []config.Certificate{c}
	must.OK(t, os.MkdirAll(filepath.Join(root, "etc/nginx"), 0o755))
	a.mustRenewOffline(t) // the issued certificate contains only web.test
	role := func(names ...string) {
		a.updateStateOrWarn(func(m *stateFile) { setMapEntry(&m.Names, c.Name, roleNames{DNS: names}) })
	}
	for range 2 {
		role("web.test")
		wantDue(t, a, "")
		role("web.test", "new.test")
		r := a.newSignedRenewal(t)
		r.reasons = wantDue(t, a, causeNewNames, c.Name).Next.Reasons
		outcome, err := r.deploy(t.Context())
		r.recordResult(t.Context(), outcome, err)
		wantDue(t, a, "")
	}
}

func TestProbeFailureOverridesMissingNamesError(t *testing.T) {
	noNamesErr := step.Wrap(StepSign, "a", errNoNames)
	if !IsMissingNames(noNamesErr) || IsMissingNames(errors.Join(step.Wrap(StepProbe, "b", errors.New("not served")), noNamesErr)) {
		t.Error("IsMissingNames misclassifies an error")
	}
}
