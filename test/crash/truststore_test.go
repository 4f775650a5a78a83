// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/truststore"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
)

// A trustLayout describes the trust store of one distribution. Its paths are relative to a host's
// root.
type trustLayout struct {
	name    string
	anchors string            // directory for local CAs
	bundle  string            // generated CA bundle that programs read
	scripts map[string]string // shell scripts that run in the host's root, keyed by path
}

// javaKeystore is a fake Java keystore: a directory with an empty file for each alias.
const javaKeystore = "etc/java-keystore"

var trustLayouts = []trustLayout{
	{
		name: "Debian", anchors: "usr/local/share/ca-certificates", bundle: "etc/ssl/certs/ca-certificates.crt",
		scripts: map[string]string{
			"usr/sbin/update-ca-certificates": `exec /usr/sbin/update-ca-certificates "$@" --certsconf "$PWD/etc/ca-certificates.conf" ` +
				`--certsdir "$PWD/usr/share/ca-certificates" --localcertsdir "$PWD/usr/local/share/ca-certificates" ` +
				`--etccertsdir "$PWD/etc/ssl/certs" --hooksdir "$PWD/etc/ca-certificates/update.d"`,
			"etc/ca-certificates/update.d/jks-keystore": `while read -r line; do case $line in ` +
				`+*) : >"` + javaKeystore + `/${line##*/}" ;; -*) rm -f "` + javaKeystore + `/${line##*/}" ;; esac; done`,
		},
	},
	{
		// Unlike Debian's update command, p11-kit reads every file in the directory, regardless of
		// its name.
		name: "Fedora", anchors: "etc/pki/ca-trust/source/anchors", bundle: "etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
		scripts: map[string]string{
			"usr/bin/update-ca-trust": `find etc/pki/ca-trust/source/anchors -type f -exec cat {} + >etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem`,
		},
	},
}

// foreignAnchors are files that the administrator created. The last two have names that resemble
// the agent's files.
var foreignAnchors = []string{"site.crt", "omen-root.crt", ".omen-root.crt.new-1"}

// trustSyscalls extends fileSyscalls with the system calls that read or lock files. A failed read must
// not be mistaken for a missing file.
const trustSyscalls = "trace=" + fileSyscalls + ",newfstatat,getdents64,read,flock"

// A trustChange is one update of a trust store, into which faults are injected.
type trustChange struct {
	trustLayout
	foreignContents []string // contents of the files in foreignAnchors
	before, after   []string // managed roots before and after the update, as PEM
}

// TestTrustStoreSurvivesFaultAtEveryCall kills an update of the trust store before each system call
// that changes the disk, and fails each of its calls with EIO. The next run must leave exactly the
// requested roots, whether those are the new roots or the earlier ones.
func TestTrustStoreSurvivesFaultAtEveryCall(t *testing.T) {
	newRoot := func(name string) string { return string(testca.NewRootOnly(t, name).RootPEM) }
	old, next := newRoot("Old"), newRoot("Next")
	foreign := []string{newRoot("Site"), newRoot("Similar"), "not a certificate\n"}
	for _, layout := range trustLayouts {
		for name, change := range map[string]trustChange{
			"add":     {layout, foreign, nil, []string{next}},
			"replace": {layout, foreign, []string{old}, []string{next}},
			"remove":  {layout, foreign, []string{old, next}, nil},
		} {
			t.Run(layout.name+"/"+name, func(t *testing.T) {
				dir := filepath.Join(tmpfsDir(), t.Name())
				cases := sample(change.listFaults(t, dir), strideTrust, len(name))
				runCases(t, dir, cases, change.inject)
				t.Logf("injected %d faults", len(cases))
			})
		}
	}
}

// A trustFault is a SIGKILL or EIO at one system call, together with the roots that the next run
// requests.
type trustFault struct {
	call
	kill   bool
	revert bool // whether the next run requests the earlier roots
}

func (f trustFault) String() string {
	return fmt.Sprintf("%s at %v (revert: %t)", f.action(), f.call, f.revert)
}

// action returns the fault in the syntax of strace's inject option.
func (f trustFault) action() string {
	if f.kill {
		return "signal=KILL"
	}
	return "error=EIO"
}

// listFaults runs the update without a fault, and derives the faults to inject from its calls.
func (c trustChange) listFaults(t *testing.T, dir string) (faults []trustFault) {
	t.Helper()
	h, err := c.prepareHost(filepath.Join(dir, "plan"))
	must.OK(t, err)
	r, calls, err := h.trace(trustRequest(h, c.after), "-e", trustSyscalls)
	if err != nil || r.err != nil {
		t.Fatalf("without a fault: %v, %v", r.err, err)
	}
	for _, traced := range calls {
		if !traced.isUnder(h.root) {
			continue
		}
		faults = append(faults, trustFault{call: traced})
		if traced.mutates() && !slices.Contains([]string{"newfstatat", "getdents64", "read", "flock"}, traced.name) {
			faults = append(faults, trustFault{call: traced, revert: true}, trustFault{call: traced, kill: true}, trustFault{call: traced, kill: true, revert: true})
		}
	}
	if len(faults) < 40 {
		t.Fatalf("only %d faults: strace does not see the update", len(faults))
	}
	return faults
}

func trustRequest(h *testHost, roots []string) Request {
	return Request{Root: h.root, Action: ActionUpdateTrust, Roots: strings.Join(roots, "")}
}

// prepareHost creates a host whose trust store contains the roots in c.before.
func (c trustChange) prepareHost(root string) (*testHost, error) {
	h := &testHost{root: root}
	if err := h.removeFiles(); err != nil {
		return nil, err
	}
	files := map[string]string{"etc/ca-certificates.conf": "# no CAs of the distribution\n", c.bundle: c.foreignContents[0] + c.foreignContents[1]}
	for i, name := range foreignAnchors {
		files[filepath.Join(c.anchors, name)] = c.foreignContents[i]
	}
	for name, script := range c.scripts {
		files[name] = fmt.Sprintf("#!/bin/sh\ncd %q || exit\n%s\n", root, script)
	}
	for name, content := range files {
		if err := writeHostFile(filepath.Join(root, name), content); err != nil {
			return nil, err
		}
	}
	for name := range c.scripts {
		if err := os.Chmod(filepath.Join(root, name), 0o755); err != nil {
			return nil, err
		}
	}
	for _, name := range []string{"var/lib", "run", javaKeystore} {
		if err := os.MkdirAll(filepath.Join(root, name), 0o755); err != nil {
			return nil, err
		}
	}
	return h, h.run(trustRequest(h, c.before)).err
}

// errHitWrongCall means that the fault hit a different call than planned. strace selects calls by
// count, and the number of reads and writes by the Go runtime depends on timing.
var errHitWrongCall = errors.New("the fault hit the wrong call")

func (c trustChange) inject(fault trustFault, root string) (err error) {
	for range 10 {
		err = c.injectOnce(fault, root)
		if !errors.Is(err, errHitWrongCall) {
			break
		}
	}
	return err
}

func (c trustChange) injectOnce(fault trustFault, root string) (err error) {
	h, err := c.prepareHost(root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, h.removeFiles()) }()
	r, calls, err := h.trace(trustRequest(h, c.after), "-e", trustSyscalls, "-e", fmt.Sprintf("inject=%s:%s:when=%d", fault.name, fault.action(), fault.ordinal))
	if err != nil {
		return err
	}
	hit := slices.ContainsFunc(calls, func(traced call) bool {
		return traced.name == fault.name && traced.ordinal == fault.ordinal && traced.isUnder(root)
	})
	if !hit {
		return errHitWrongCall
	}
	if err := c.checkOutcome(h, fault, r); err != nil {
		return fmt.Errorf("%w%s", err, r.errorSuffix())
	}
	wantRoots := c.after
	if fault.revert {
		wantRoots = c.before
	}
	if next := h.run(trustRequest(h, wantRoots)); next.err != nil {
		return fmt.Errorf("the next run: %w", next.err)
	}
	if err := c.checkConverged(h, wantRoots); err != nil {
		return fmt.Errorf("after the next run: %w", err)
	}
	return nil
}

// checkOutcome checks that a run with an injected fault either finished the update or reported the
// fault.
func (c trustChange) checkOutcome(h *testHost, fault trustFault, r runResult) error {
	switch {
	case r.killed != fault.kill:
		return fmt.Errorf("killed: %t", r.killed)
	case r.err == nil:
		if err := c.checkConverged(h, c.after); err != nil {
			return fmt.Errorf("the run reported success, but %w", err)
		}
	case !fault.kill && !strings.Contains(r.stderr, errnoMessages["EIO"]):
		return errors.New("the error does not name its cause")
	}
	return c.checkForeignAnchors(h)
}

// checkForeignAnchors checks that the administrator's files are unchanged and still in the bundle.
func (c trustChange) checkForeignAnchors(h *testHost) error {
	for i, name := range foreignAnchors {
		content, err := os.ReadFile(filepath.Join(h.root, c.anchors, name))
		if err != nil {
			return err
		}
		if string(content) != c.foreignContents[i] {
			return fmt.Errorf("%s has changed", name)
		}
	}
	bundle, err := os.ReadFile(filepath.Join(h.root, c.bundle))
	if err != nil {
		return err
	}
	if !strings.Contains(string(bundle), c.foreignContents[0]) || !strings.Contains(string(bundle), c.foreignContents[1]) {
		return errors.New("the bundle has lost a root of the administrator")
	}
	return nil
}

// checkConverged checks that the anchor directory, the bundle and Java's keystore contain exactly
// the managed roots in wantRoots, and that the journal is gone.
func (c trustChange) checkConverged(h *testHost, wantRoots []string) error {
	bundle, err := os.ReadFile(filepath.Join(h.root, c.bundle))
	if err != nil {
		return err
	}
	names := slices.Clone(foreignAnchors)
	for _, root := range slices.Concat(c.before, c.after) {
		want := slices.Contains(wantRoots, root)
		if strings.Contains(string(bundle), root) != want {
			return fmt.Errorf("a root is in the bundle: %t, want %t", !want, want)
		}
		parsed, err := keypair.ParseCertificates([]byte(root))
		if err != nil {
			return err
		}
		if err := c.checkJavaKeystore(h, parsed[0], want); err != nil {
			return err
		}
		if want {
			names = append(names, anchorName(h, parsed[0]))
		}
	}
	entries, err := os.ReadDir(filepath.Join(h.root, c.anchors))
	if err != nil {
		return err
	}
	if len(entries) != len(names) || slices.ContainsFunc(entries, func(e os.DirEntry) bool { return !slices.Contains(names, e.Name()) }) {
		return fmt.Errorf("the directory has the wrong files%s%v, want %v", stderrSeparator, entries, names)
	}
	if _, err := os.Lstat(h.root + trustJournalPath); err == nil {
		return errors.New("the journal is still there")
	}
	return c.checkForeignAnchors(h)
}

func (c trustChange) checkJavaKeystore(h *testHost, root *x509.Certificate, want bool) error {
	if c.name != "Debian" {
		return nil
	}
	alias := strings.TrimSuffix(anchorName(h, root), ".crt") + ".pem"
	_, err := os.Lstat(filepath.Join(h.root, javaKeystore, alias))
	if got := err == nil; got != want {
		return fmt.Errorf("a root is in Java's keystore: %t, want %t", got, want)
	}
	return nil
}

func anchorName(h *testHost, root *x509.Certificate) string {
	return filepath.Base(truststore.Store{Root: h.root}.File(root))
}
