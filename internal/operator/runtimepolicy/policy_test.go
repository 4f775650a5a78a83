// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

func TestParsePolicyRejectsWhatMergingWouldLose(t *testing.T) {
	for policy, want := range map[string]string{
		`{"payload": "e30=", "signatures": []}`:                 "signed",
		`{"digests": {"/a": ["00"]}, "ima": {"dm_policy": {}}}`: "device-mapper",
		`{"digests": {}}`: "no files",
		`{"digests": `:    "unexpected end",
	} {
		if _, err := parseEditable([]byte(policy)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", policy, err, want)
		}
	}
}

func TestConcurrentChangeIsRefused(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	lock := must.Get(lockPolicy("base"))(t)
	c := &change{name: "base"}
	for _, apply := range []func(context.Context) (Result, error){c.add, c.replace} {
		if _, err := apply(t.Context()); err == nil || !strings.Contains(err.Error(), "another command") {
			t.Errorf("with the lock held: %v", err)
		}
	}
	must.OK(t, lock.Close())
	must.OK(t, must.Get(lockPolicy("base"))(t).Close())
}

// A fakeVerifier holds policies by name.
type fakeVerifier map[string]string

func (v fakeVerifier) Policy(_ context.Context, name string) ([]byte, error) {
	return []byte(v[name]), nil
}

func (v fakeVerifier) StorePolicy(_ context.Context, name string, policy []byte, _ bool) error {
	v[name] = string(policy)
	return nil
}

// If keylime-policy drops an entry, storing its output would make healthy hosts fail attestation.
func TestIncompletePolicyIsNotStored(t *testing.T) {
	const (
		existing = `{"digests": {"/old": ["00"]}}`
		added    = `{"digests": {"/new": ["11"]}}`
		merged   = `{"digests": {"/old": ["00"], "/new": ["11"]}}`
	)
	for name, tc := range map[string]struct {
		built, wantStored string
		wantError         bool
	}{
		"complete":           {built: merged, wantStored: merged},
		"lacks an old entry": {built: added, wantStored: existing, wantError: true},
		"lacks a new entry":  {built: `{"digests": {"/old": ["00"], "/new": []}}`, wantStored: existing, wantError: true},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			t.Setenv("XDG_CACHE_HOME", dir)
			t.Setenv("PATH", dir)
			// The arguments begin with "create runtime --output FILE".
			writeFile(t, filepath.Join(dir, "keylime-policy"), "#!/bin/sh\nprintf %s '"+tc.built+`' >"$4"`, 0o755)
			verifier := fakeVerifier{"base": existing}
			c := &change{tenant: verifier, name: "base", wanted: must.Get(parsePolicy([]byte(added)))(t)}
			if _, err := c.add(t.Context()); (err != nil) != tc.wantError {
				t.Errorf("got the error %v", err)
			}
			if got := verifier["base"]; got != tc.wantStored {
				t.Errorf("the verifier has %s, want %s", got, tc.wantStored)
			}
		})
	}
}

func TestExclusionsAvoidPublicDirectories(t *testing.T) {
	for _, pattern := range []string{"", ".*", "/", "^/tmp/x", "/var/tmp/dracut", "/var/.*", "/opt/a|/tmp/b", "(?i)/TMP/", "memfd:x", "/opt/a\n/tmp/", " /tmp/", "/opt)|(/tmp"} {
		if _, err := (Inputs{Excludes: []string{pattern}}).read(t.Context()); err == nil {
			t.Errorf("%q is accepted", pattern)
		}
	}
	for _, pattern := range append(slices.Collect(maps.Values(toolExcludes)), bootAggregate, `^/root/\.ansible/tmp/`) {
		must.OK(t, checkExclude(pattern))
	}
}

func TestOnlyNeededExclusionsAreAdded(t *testing.T) {
	files := allowlist{{path: "/usr/bin/dracut"}: true, {path: "/usr/bin/ls"}: true}
	if got := (rules{excludes: []string{bootAggregate}}).excludesFor(files); !slices.Equal(got, []string{toolExcludes["/usr/bin/dracut"]}) {
		t.Errorf("Omen's policy gains %q", got)
	}
	if got := (rules{}).excludesFor(files); got != nil {
		t.Errorf("another tool's policy gains %q", got)
	}
}

func TestKernelsAreAllowedForKexec(t *testing.T) {
	deb, rpm := allowlist{}, allowlist{}
	digest := must.Get(deb.addIfProgram(strings.NewReader("MZ"), 0o644, "/boot/vmlinuz-6.1"))(t)
	must.OK(t, rpm.addRPMListing("8\n-rw-r--r-- "+digest+" '/lib/modules/6.1/vmlinuz'\n"))
	for _, list := range []allowlist{deb, rpm} {
		if !list[entry{"memfd:kernel", digest}] || !list[entry{"/boot/vmlinuz-6.1", digest}] {
			t.Errorf("got:\n%s", list.encode())
		}
	}
}

func TestChecksumListIsParsedStrictly(t *testing.T) {
	file, digest := t.TempDir()+"/list", strings.Repeat("a", 64)
	for line, want := range map[string]string{digest + "  hook": "not an absolute path", digest[:40] + "  /hook": "line 2 is not", digest + "  /a\rb": "cannot hold"} {
		writeFile(t, file, digest+" */good\r\n"+line, 0o644)
		wantError(t, file, want)
	}
}

func TestDeclinedReplacementStoresNothing(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	const existing = `{"digests": {"/old": ["00"]}}`
	declined := errors.New("declined")
	verifier := fakeVerifier{"base": existing}
	c := &change{tenant: verifier, name: "base", wanted: rules{files: allowlist{{path: "/new"}: true}}, confirm: func([]string) error { return declined }}
	if _, err := c.replace(t.Context()); !errors.Is(err, declined) || verifier["base"] != existing {
		t.Errorf("got %v, and the verifier has %s", err, verifier["base"])
	}
}
