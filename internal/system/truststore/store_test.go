// SPDX-License-Identifier: Apache-2.0

package truststore

import (
	"context"
	"crypto/x509"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/x509util"
)

// A fakeHost is a trust store in a temporary directory that records commands instead of running
// them. It also implements Journal.
type fakeHost struct {
	Store
	t        *testing.T
	commands []string
	runErr   error
	pending  []string
}

func (h *fakeHost) Pending() []string           { return h.pending }
func (h *fakeHost) Note(pending []string) error { h.pending = slices.Clone(pending); return nil }

func newFakeHost(t *testing.T, files ...string) *fakeHost {
	t.Helper()
	h := &fakeHost{t: t}
	h.Store = Store{Root: t.TempDir(), Run: func(_ context.Context, command []string) error {
		h.commands = append(h.commands, strings.ReplaceAll(strings.Join(command, " "), h.Root, ""))
		return h.runErr
	}}
	for _, name := range files {
		h.write(name, nil)
	}
	return h
}

func (h *fakeHost) write(name string, data []byte) {
	h.t.Helper()
	must.OK(h.t, os.MkdirAll(filepath.Dir(h.path(name)), 0o755))
	must.OK(h.t, os.WriteFile(h.path(name), data, 0o644))
}

// checkSync calls Sync with roots, and checks which commands ran and that the store then contains
// exactly those roots.
func (h *fakeHost) checkSync(wantCommands string, roots ...*x509.Certificate) {
	h.t.Helper()
	h.commands = nil
	err := h.Sync(h.t.Context(), roots, h)
	gotRoots, rootsErr := h.Roots()
	if gotCommands := strings.Join(h.commands, "; "); !errors.Is(err, h.runErr) || rootsErr != nil || gotCommands != wantCommands || !slices.EqualFunc(gotRoots, roots, (*x509.Certificate).Equal) {
		h.t.Errorf("%v, %v, %d roots; ran %q, not %q", err, rootsErr, len(gotRoots), gotCommands, wantCommands)
	}
}

func newRoot(t *testing.T) *x509.Certificate {
	t.Helper()
	roots, err := keypair.ParseCertificates(testca.NewRootOnly(t, "Root").RootPEM)
	must.OK(t, err)
	return roots[0]
}

const (
	localCADir    = "/usr/local/share/ca-certificates"
	updateCommand = "/usr/sbin/update-ca-certificates"
)

func TestSyncOnEachDistribution(t *testing.T) {
	root := newRoot(t)
	java := `; /bin/sh -c printf '%s\n' "$@" | "$0" ` + javaHook + " -/etc/ssl/certs/" + strings.Replace(fileName(root), ".crt", ".pem", 1)
	for name, tc := range map[string]struct {
		dir, command, removalSuffix, bundle string
		extraFiles                          []string
	}{
		"Debian":                         {localCADir, updateCommand, " --fresh", "/etc/ssl/certs/ca-certificates.crt", nil},
		"Debian with Java":               {localCADir, updateCommand, " --fresh" + java, "/etc/ssl/certs/ca-certificates.crt", []string{javaHook}},
		"Debian with Fedora's directory": {localCADir, updateCommand, " --fresh", "/etc/ssl/certs/ca-certificates.crt", []string{"/etc/pki/ca-trust/source/anchors/a.crt"}},
		"Alpine":                         {localCADir, updateCommand, "", "/etc/ssl/certs/ca-certificates.crt", []string{"/etc/alpine-release"}},
		"Fedora":                         {"/etc/pki/ca-trust/source/anchors", "/usr/bin/update-ca-trust", "", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", []string{localCADir + "/a.crt"}},
		"Arch":                           {"/etc/ca-certificates/trust-source/anchors", "/usr/bin/update-ca-trust", "", "/etc/ca-certificates/extracted/tls-ca-bundle.pem", []string{localCADir + "/a.crt"}},
		"openSUSE":                       {"/etc/pki/trust/anchors", updateCommand, "", "/var/lib/ca-certificates/ca-bundle.pem", []string{localCADir + "/a.crt"}},
	} {
		t.Run(name, func(t *testing.T) {
			operatorFile := tc.dir + "/omen-root.crt"
			h := newFakeHost(t, append(tc.extraFiles, operatorFile, tc.command, tc.bundle)...)
			h.checkSync("")
			h.checkSync(tc.command, root)
			h.checkSync("", root)
			if info, err := os.Stat(h.path(tc.dir + "/" + fileName(root))); err != nil || info.Mode() != 0o644 {
				t.Errorf("%v, %v", info, err)
			}
			if err := h.Verify(root); errhint.Of(err) != tc.command {
				t.Errorf("an empty bundle: %v", err)
			}
			h.write(tc.bundle, append([]byte("# Root\n"), x509util.EncodeCertificates([]*x509.Certificate{root})...))
			h.checkSync(tc.command + tc.removalSuffix)
			if err := h.Verify(root); err != nil {
				t.Error(err)
			}
			if _, err := os.Stat(h.path(operatorFile)); err != nil {
				t.Errorf("a file of the administrator is gone: %v", err)
			}
		})
	}
}

// A failed update command must run again, even though the files are already correct.
func TestSyncRetriesFailedUpdateCommand(t *testing.T) {
	h, root := newFakeHost(t, localCADir+"/a.crt", updateCommand), newRoot(t)
	for _, step := range []struct {
		command string
		roots   []*x509.Certificate
	}{{updateCommand, []*x509.Certificate{root}}, {updateCommand + " --fresh", nil}} {
		h.runErr = errors.New("exit status 1")
		h.checkSync(step.command, step.roots...)
		h.runErr = nil
		h.checkSync(step.command, step.roots...)
		h.checkSync("", step.roots...)
	}
}

func TestSyncHandlesExternalChanges(t *testing.T) {
	h, root := newFakeHost(t, localCADir+"/a.crt", updateCommand), newRoot(t)
	h.checkSync(updateCommand, root)
	h.write(h.File(root), testca.NewRootOnly(t, "Other").RootPEM)
	h.checkSync(updateCommand, root)
	h.pending = []string{"a.crt", "../a.crt"}
	h.checkSync("", root)
	must.OK(t, os.Remove(h.path(updateCommand)))
	if err := h.Sync(t.Context(), []*x509.Certificate{root}, h); !strings.Contains(errhint.Of(err), "ca-certificates") {
		t.Errorf("without the package: %v", err)
	}
	h.checkSync("")
}
