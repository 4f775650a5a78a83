// SPDX-License-Identifier: Apache-2.0

package tenanthost

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/errhint"
)

func TestSavedChecksumsReachTenantWithTheirMarker(t *testing.T) {
	store := ChecksumStore{Dirs: []string{t.TempDir() + "/missing", t.TempDir() + "/new/checksums"}}
	marker := strings.Repeat("b", 64) + "  deb:omen-agent:amd64:0.3.0~dev-1\n"
	source := filepath.Join(t.TempDir(), "source")
	must.OK(t, os.WriteFile(source, []byte(checksums+marker), 0o600))
	for range 2 {
		must.OK(t, store.SavePackage(t.Context(), source, "0.3.0~dev"))
	}
	must.OK(t, store.SaveImage(t.Context(), writeSource(t), "../v0_2"))
	must.OK(t, os.WriteFile(store.Dirs[1]+"/notes.txt", nil, 0o600))
	saved := must.Get(store.List())(t)
	if len(saved) != 2 || saved[0].String() != "the Keylime agent's image ../v0_2" || saved[1].String() != "the package of omen-agent 0.3.0~dev" {
		t.Fatalf("got %v", saved)
	}

	runner := &fakeRunner{output: `{"policy": "base", "added": 1, "in_use": true, "in_host_policies": true}`}
	policies := newPolicies(t, remoteTenant, runner)
	must.OK(t, policies.Allow(t.Context(), planner.RuntimePolicy{Name: "base"}, saved[1].File, func() {}))
	must.OK(t, policies.AllowSaved(t.Context(), planner.RuntimePolicy{Name: "base", IsAdditions: true}, saved[1], func(string) {}))
	if got, want := strings.Join(runner.calls, ""), "server base "+checksums+"server base "+checksums+marker; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFailureToAllowSavedChecksumsNamesWayOut(t *testing.T) {
	saved := planner.SavedChecksums{File: writeSource(t), Version: "v1", IsImage: true}
	policies := newPolicies(t, remoteTenant, &fakeRunner{err: errors.New("omen: not found")})
	err := policies.AllowSaved(t.Context(), planner.RuntimePolicy{Name: "omen-local", IsAdditions: true}, saved, nil)
	for _, want := range []string{"server needs this version of omen", saved.File, "--skip-policy"} {
		if !strings.Contains(errhint.Of(err), want) {
			t.Errorf("got %v, with the hint %q", err, errhint.Of(err))
		}
	}
}

func TestUnreadableChecksumStoreIsNotEmpty(t *testing.T) {
	loop := filepath.Join(t.TempDir(), "loop")
	must.OK(t, os.Symlink(loop, loop))
	if saved, err := (ChecksumStore{Dirs: []string{loop}}).List(); err == nil {
		t.Errorf("got %v", saved)
	}
}
