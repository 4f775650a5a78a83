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

	"funlab.casa/omen/install/keypair"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// A host has the layout of a system, and notes the commands that are run.
type host struct {
	Store
	t       *testing.T
	ran     []string
	fail    error
	pending []string
}

func (h *host) Pending() []string           { return h.pending }
func (h *host) Note(pending []string) error { h.pending = slices.Clone(pending); return nil }

func newHost(t *testing.T, files ...string) *host {
	t.Helper()
	h := &host{t: t}
	h.Store = Store{Root: t.TempDir(), Run: func(_ context.Context, command []string) error {
		h.ran = append(h.ran, strings.ReplaceAll(strings.Join(command, " "), h.Root, ""))
		return h.fail
	}}
	for _, name := range files {
		h.write(name, nil)
	}
	return h
}

func (h *host) write(name string, text []byte) {
	h.t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(h.path(name)), 0o755), os.WriteFile(h.path(name), text, 0o644)); err != nil {
		h.t.Fatal(err)
	}
}

// keep wants these commands to leave these roots.
func (h *host) keep(commands string, roots ...*x509.Certificate) {
	h.t.Helper()
	h.ran = nil
	err := h.Keep(h.t.Context(), roots, h)
	found, unread := h.Roots()
	if ran := strings.Join(h.ran, "; "); !errors.Is(err, h.fail) || unread != nil || ran != commands || !slices.EqualFunc(found, roots, (*x509.Certificate).Equal) {
		h.t.Errorf("%v, %v, %d roots; ran %q, not %q", err, unread, len(found), ran, commands)
	}
}

func newRoot(t *testing.T) *x509.Certificate {
	t.Helper()
	roots, err := keypair.ParseCertificates(testca.NewSmall(t, "Root").RootPEM)
	if err != nil {
		t.Fatal(err)
	}
	return roots[0]
}

const (
	local  = "/usr/local/share/ca-certificates"
	update = "/usr/sbin/update-ca-certificates"
)

func TestSystems(t *testing.T) {
	root := newRoot(t)
	java := `; /bin/sh -c printf '%s\n' "$@" | "$0" ` + javaHook + " -/etc/ssl/certs/" + strings.Replace(nameOf(root), ".crt", ".pem", 1)
	for name, row := range map[string]struct {
		folder, add, removal, bundle string
		more                         []string
	}{
		"Debian":                           {local, update, " --fresh", "/etc/ssl/certs/ca-certificates.crt", nil},
		"Debian with Java":                 {local, update, " --fresh" + java, "/etc/ssl/certs/ca-certificates.crt", []string{javaHook}},
		"Debian with a folder of Fedora's": {local, update, " --fresh", "/etc/ssl/certs/ca-certificates.crt", []string{"/etc/pki/ca-trust/source/anchors/a.crt"}},
		"Alpine":                           {local, update, "", "/etc/ssl/certs/ca-certificates.crt", []string{"/etc/alpine-release"}},
		"Fedora":                           {"/etc/pki/ca-trust/source/anchors", "/usr/bin/update-ca-trust", "", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem", []string{local + "/a.crt"}},
		"Arch":                             {"/etc/ca-certificates/trust-source/anchors", "/usr/bin/update-ca-trust", "", "/etc/ca-certificates/extracted/tls-ca-bundle.pem", []string{local + "/a.crt"}},
		"openSUSE":                         {"/etc/pki/trust/anchors", update, "", "/var/lib/ca-certificates/ca-bundle.pem", []string{local + "/a.crt"}},
	} {
		t.Run(name, func(t *testing.T) {
			theirs := row.folder + "/omen-root.crt"
			h := newHost(t, append(row.more, theirs, row.add, row.bundle)...)
			h.keep("")
			h.keep(row.add, root)
			h.keep("", root)
			if info, err := os.Stat(h.path(row.folder + "/" + nameOf(root))); err != nil || info.Mode() != 0o644 {
				t.Errorf("%v, %v", info, err)
			}
			if err := h.Verify(root); errhint.Of(err) != row.add {
				t.Errorf("an empty bundle: %v", err)
			}
			h.write(row.bundle, append([]byte("# Root\n"), keypair.EncodeCertificates([]*x509.Certificate{root})...))
			h.keep(row.add + row.removal)
			if err := h.Verify(root); err != nil {
				t.Error(err)
			}
			if _, err := os.Stat(h.path(theirs)); err != nil {
				t.Errorf("a file of the administrator is gone: %v", err)
			}
		})
	}
}

// A command that has failed is run again, though the files are right by then.
func TestUnfinishedChange(t *testing.T) {
	h, root := newHost(t, local+"/a.crt", update), newRoot(t)
	for _, step := range []struct {
		command string
		roots   []*x509.Certificate
	}{{update, []*x509.Certificate{root}}, {update + " --fresh", nil}} {
		h.fail = errors.New("exit status 1")
		h.keep(step.command, step.roots...)
		h.fail = nil
		h.keep(step.command, step.roots...)
		h.keep("", step.roots...)
	}
}

func TestChangedByOthers(t *testing.T) {
	h, root := newHost(t, local+"/a.crt", update), newRoot(t)
	h.keep(update, root)
	h.write(h.File(root), testca.NewSmall(t, "Other").RootPEM)
	h.keep(update, root)
	h.pending = []string{"a.crt", "../a.crt"}
	h.keep("", root)
	if err := os.Remove(h.path(update)); err != nil {
		t.Fatal(err)
	}
	if err := h.Keep(t.Context(), []*x509.Certificate{root}, h); !strings.Contains(errhint.Of(err), "ca-certificates") {
		t.Errorf("without the package: %v", err)
	}
	h.keep("")
}
