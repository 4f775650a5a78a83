// SPDX-License-Identifier: Apache-2.0

package tenanthost

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

// fakeRunner stands in for SSH.
type fakeRunner struct {
	guard  remote.InstallGuard
	output string
	err    error
	calls  []string
}

func (r *fakeRunner) GuardInstall(_ *fleet.Host, guard remote.InstallGuard) { r.guard = guard }

func (r *fakeRunner) AddToPolicy(_ context.Context, tenant fleet.Host, policy string, checksums []byte) ([]byte, error) {
	r.calls = append(r.calls, fmt.Sprintf("%s %s %s", tenant.Name, policy, checksums))
	return []byte(r.output), r.err
}

const (
	remoteTenant = "[host.server]\ntenant = 'tenant.test'\naddress = '192.0.2.1'\n"
	localTenant  = "[host.laptop]\ntenant = 'laptop.test'\nssh = 'localhost'\n"
	checksums    = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa  /usr/bin/omen-agent\n"
	added        = `{"policy": "base", "added": 1, "in_use": true}`
)

func newPolicies(t *testing.T, hosts string, runner *fakeRunner) *Policies {
	t.Helper()
	file := must.Get(fleet.Parse("fleet.toml", []byte("server = 'https://bao.test:8200'\n[host.web]\nnginx = 'web.test'\n"+hosts)))(t)
	return &Policies{Fleet: file, Runner: runner}
}

func writeSource(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "source")
	must.OK(t, os.WriteFile(path, []byte(checksums), 0o600))
	return path
}

func TestPackageIsWithheldUnlessVerifierAllowsIt(t *testing.T) {
	missing := errors.New(`the verifier has no runtime policy "base"`)
	base := planner.RuntimePolicy{Name: "base"}
	additions := planner.RuntimePolicy{Name: "base", IsAdditions: true}
	for name, tc := range map[string]struct {
		policy    planner.RuntimePolicy
		runner    fakeRunner
		hasTenant bool
		want      string // "" if the host gets the package
	}{
		"added":                       {policy: base, hasTenant: true, runner: fakeRunner{output: added}},
		"no tenant":                   {policy: base, runner: fakeRunner{output: added}, want: "no host in the fleet file has tenant"},
		"signed":                      {policy: base, hasTenant: true, runner: fakeRunner{err: errors.New("it is signed")}, want: "failed on server: it is signed"},
		"tenant is unreachable":       {policy: base, hasTenant: true, runner: fakeRunner{err: remote.ErrManualJoin}, want: "failed on server"},
		"unexpected output":           {policy: base, hasTenant: true, runner: fakeRunner{output: "{}"}, want: "has printed"},
		"added without waiting":       {policy: base, hasTenant: true, runner: fakeRunner{output: `{"policy": "base", "added": 1}`}, want: "too old"},
		"allowed earlier":             {policy: base, hasTenant: true, runner: fakeRunner{output: `{"policy": "base", "added": 0, "in_use": true}`}},
		"repeated without waiting":    {policy: base, hasTenant: true, runner: fakeRunner{output: `{"policy": "base", "added": 0}`}, want: "too old"},
		"copied to the hosts":         {policy: additions, hasTenant: true, runner: fakeRunner{output: `{"policy": "base", "in_use": true, "in_host_policies": true}`}},
		"not copied to the hosts":     {policy: additions, hasTenant: true, runner: fakeRunner{output: added}, want: "too old"},
		"local policy is not created": {policy: planner.RuntimePolicy{Name: "omen-local", MayBeMissing: true, IsAdditions: true}, hasTenant: true, runner: fakeRunner{err: missing}, want: "failed on server"},
		"missing":                     {policy: base, hasTenant: true, runner: fakeRunner{err: missing}, want: "has no runtime policy"},
		"still to be created":         {policy: planner.RuntimePolicy{Name: "base", MayBeMissing: true}, hasTenant: true, runner: fakeRunner{err: missing}},
		"new host, other error":       {policy: planner.RuntimePolicy{Name: "base", MayBeMissing: true}, hasTenant: true, runner: fakeRunner{err: errors.New("down")}, want: "down"},
		"policy of unknown name":      {policy: planner.RuntimePolicy{Name: "uuid", IsManual: true}, hasTenant: true, runner: fakeRunner{err: missing}, want: "does not reveal"},
	} {
		hosts := ""
		if tc.hasTenant {
			hosts = remoteTenant
		}
		newPolicies(t, hosts, &tc.runner).Guard(nil, []planner.RuntimePolicy{tc.policy}, func(string) {})
		switch err := tc.runner.guard(t.Context(), writeSource(t)); {
		case (err == nil) != (tc.want == ""):
			t.Errorf("%s: got %v", name, err)
		case err == nil:
		case !strings.Contains(err.Error(), tc.want), !strings.Contains(errhint.Of(err), "--skip-policy"), errors.Is(err, remote.ErrManualJoin):
			t.Errorf("%s: got %v, with the hint %q", name, err, errhint.Of(err))
		}
	}
}

func TestPackageIsAddedOnceOnNearestTenant(t *testing.T) {
	for hosts, tenant := range map[string]string{remoteTenant: "server", remoteTenant + "verifier = 'verifier.test'\n" + localTenant: "laptop"} {
		runner := &fakeRunner{output: added}
		policies, source := newPolicies(t, hosts, runner), writeSource(t)
		var notes []string
		for range 2 {
			policies.Guard(nil, []planner.RuntimePolicy{{Name: "base"}}, func(note string) { notes = append(notes, note) })
			must.OK(t, runner.guard(t.Context(), source))
		}
		if len(runner.calls) != 1 || runner.calls[0] != tenant+" base "+checksums || len(notes) != 1 {
			t.Errorf("got the calls %q, and the notes %q", runner.calls, notes)
		}
	}
}

func TestLookupKnowsNoPolicyOfRemoteTenant(t *testing.T) {
	if _, isKnown := Lookup(t.Context(), newPolicies(t, remoteTenant, nil).Fleet)("base", "/opt/hook"); isKnown {
		t.Error("the policy is known")
	}
}
