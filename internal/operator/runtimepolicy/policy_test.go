// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/testutil/must"
)

func TestUnsuitablePolicyIsNotExtended(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	for policy, want := range map[string]string{
		`{"payload": "e30=", "signatures": []}`: "signed",
		placeholder:                             "no files",
		`{"digests": {"/a": ["` + strings.Repeat("a", 40) + `"]}}`: "not SHA-256",
		`{"digests": `: "unexpected end",
	} {
		verifier := fakeVerifier{"base": policy}
		c := &change{tenant: verifier, name: "base", wanted: Rules{files: listOf("/new")}}
		if _, err := c.add(t.Context()); err == nil || !strings.Contains(err.Error(), want) || verifier["base"] != policy {
			t.Errorf("%s: got %v, want %q", policy, err, want)
		}
	}
}

// listOf returns a list with one digest for each path.
func listOf(paths ...string) allowlist.List {
	list := allowlist.List{}
	for _, path := range paths {
		list[allowlist.Entry{Path: path, Digest: strings.Repeat("a", 64)}] = true
	}
	return list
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

// An overwrittenVerifier loses each write to that of another machine.
type overwrittenVerifier struct{ fakeVerifier }

func (overwrittenVerifier) StorePolicy(context.Context, string, []byte, bool) error { return nil }

func TestLostUpdateIsReported(t *testing.T) {
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	verifier := overwrittenVerifier{fakeVerifier{"base": string(must.Get(allowlist.Policy{Files: listOf("/old")}.Encode())(t))}}
	c := &change{tenant: verifier, name: "base", wanted: Rules{files: listOf("/new")}}
	if _, err := c.add(t.Context()); err == nil || !strings.Contains(err.Error(), "it lacks 1 digest") {
		t.Errorf("got %v", err)
	}
}

func TestExclusionsAvoidPublicDirectories(t *testing.T) {
	for _, pattern := range []string{"", ".*", "/", "^/tmp/x", "/var/tmp/dracut", "/var/.*", "/opt/a|/tmp/b", "(?i)/TMP/", "memfd:x", "/opt/a\n/tmp/", " /tmp/", "/opt)|(/tmp"} {
		if _, err := (Inputs{Excludes: []string{pattern}}).Read(t.Context()); err == nil {
			t.Errorf("%q is accepted", pattern)
		}
	}
	tools := listOf("/usr/sbin/dpkg-preconfigure", "/usr/sbin/mkinitramfs", "/usr/bin/dracut", "/usr/bin/setupcon", "/usr/bin/cloud-init", "/usr/sbin/postfix", "/usr/sbin/dkms")
	for _, pattern := range append(tools.ToolExcludes(), allowlist.BootAggregateExclusion, `^/root/\.ansible/tmp/`) {
		must.OK(t, checkExclude(pattern))
	}
}

func TestOnlyNeededExclusionsAreAdded(t *testing.T) {
	image := t.TempDir()
	writeFile(t, image+"/usr/bin/dracut", program, 0o755)
	gained := func(policy allowlist.Policy, in Inputs) []string {
		after := must.Get(must.Get(in.Read(t.Context()))(t).addTo(t.Context(), policy))(t)
		return after.Excludes[len(policy.Excludes):]
	}
	if got := gained(basePolicy(), Inputs{Sources: []string{image}}); len(got) != 1 || !strings.HasPrefix(got[0], "/var/cache/dracut") {
		t.Errorf("Omen's policy gains %q", got)
	}
	if got := gained(allowlist.Policy{}, Inputs{Sources: []string{image}}); len(got) > 0 {
		t.Errorf("another tool's policy gains %q", got)
	}
	for _, in := range []Inputs{{Sources: []string{image + "/usr/bin"}, At: "/usr/bin"}, {Sources: []string{writeTar(t, "usr/bin/dracut")}}} {
		if got := gained(basePolicy(), in); len(got) > 0 {
			t.Errorf("%+v adds %q", in, got)
		}
	}
}

func TestKernelOfRPMIsAllowedForKexec(t *testing.T) {
	list := allowlist.List{}
	must.OK(t, addRPMListing(list, "8\n-rw-r--r-- "+strings.Repeat("a", 64)+" '/lib/modules/6.1/vmlinuz'\n"))
	if listOf("memfd:kernel", "/boot/vmlinuz-6.1").CountMissing(list) > 0 {
		t.Errorf("got:\n%s", list.Encode())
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
	c := &change{tenant: verifier, name: "base", wanted: Rules{files: allowlist.List{{Path: "/new"}: true}}, confirm: func([]string) error { return declined }}
	if _, err := c.replace(t.Context()); !errors.Is(err, declined) || verifier["base"] != existing {
		t.Errorf("got %v, and the verifier has %s", err, verifier["base"])
	}
}
