// SPDX-License-Identifier: Apache-2.0

package join

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/systemdtest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
)

func newRootPEM(t *testing.T, name string) string {
	t.Helper()
	return string(testca.NewRootOnly(t, name).RootPEM)
}

func fingerprintOf(t *testing.T, rootPEM string) string {
	t.Helper()
	return x509util.Fingerprint(must.Get(pemutil.ParseCertificates([]byte(rootPEM)))(t)[0])
}

// newPlan returns a plan whose join document has the given CAs.
func newPlan(t *testing.T, roots, listenerCAs string) *plan {
	t.Helper()
	document := &joindoc.Document{
		Addresses: []string{"https://bao.example.test:8200"}, ServerCA: listenerCAs,
		AuthPath: "auth/tpm", Role: "hosts", PKI: joindoc.Mount{Path: "pki_int", Root: roots},
	}
	return &plan{document: document, rawDocument: must.Get(document.Encode())(t)}
}

// newHostState returns a host without systemd that has joined with the document of p.
func newHostState(t *testing.T, p *plan) *hostState {
	t.Helper()
	h := &hostState{dir: openTestConfigDir(t, t.TempDir()), stage: stageJoined}
	h.storeDocument(t, p)
	edits := must.Get(documentEdits(p.document, []string{"nginx"}, h.dir.joinDirPath()))(t)
	machine := fmt.Sprintf("[tpm]\ndevice = \"unix:%s/no-tpm\"\nevent_log = \"none\"\n[seal]\npolicy = \"none\"\n", h.dir.Path())
	h.setConfig(t, mustEdit(t, machine, edits...))
	return h
}

func (h *hostState) storeDocument(t *testing.T, p *plan) {
	t.Helper()
	h.document = p.rawDocument
	writeFile(t, h.joinFile(documentName), string(p.rawDocument))
	for name, text := range documentCAFiles(p.document) {
		writeFile(t, h.joinFile(name), text)
	}
}

func (h *hostState) setConfig(t *testing.T, text string) {
	t.Helper()
	writeFile(t, h.configPath(), text)
	h.config = must.Get(h.dir.readCurrentConfig(h.configPath()))(t)
}

func (h *hostState) joinFile(name string) string { return filepath.Join(h.dir.joinDirPath(), name) }

// newJoin returns a join that has already fetched the document of p.
func (h *hostState) newJoin(p *plan) *Join {
	return &Join{
		Command:    Command{Digest: joindoc.Digest(p.rawDocument), Programs: []string{"nginx"}},
		ConfigPath: h.configPath(), Log: h.dir.log, document: p.rawDocument,
	}
}

// wantError checks that err contains want, or that err is nil if want is empty.
func wantError(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

func wantExists(t *testing.T, path string, want bool) {
	t.Helper()
	if _, err := os.Lstat(path); (err == nil) != want {
		t.Errorf("%s should exist: %t; got the error %v", path, want, err)
	}
}

func wantCalls(t *testing.T, systemd *systemdtest.Systemd, want string) {
	t.Helper()
	if got := systemd.TakeCalls(); got != want {
		t.Errorf("systemd received %q, want %q", got, want)
	}
}

// unreadableText is the message for a file that makeUnreadable has replaced.
const unreadableText = "too many levels of symbolic links"

func writeFile(t *testing.T, path, text string) {
	t.Helper()
	must.OK(t, os.MkdirAll(filepath.Dir(path), 0o755))
	must.OK(t, os.WriteFile(path, []byte(text), 0o644))
}

// makeUnreadable replaces a file with a symlink loop, which even root cannot open.
func makeUnreadable(t *testing.T, path string) {
	t.Helper()
	must.OK(t, os.RemoveAll(path))
	must.OK(t, os.Symlink(filepath.Base(path), path))
}

// blockWrites puts a directory in place of the temporary file through which path is replaced.
func blockWrites(t *testing.T, path string) {
	t.Helper()
	dir, name := filepath.Split(path)
	must.OK(t, os.MkdirAll(fmt.Sprintf("%s.%s.new-%d/obstacle", dir, name, os.Getpid()), 0o755))
}

func mustEdit(t *testing.T, text string, edits ...tableEdit) string {
	t.Helper()
	return must.Get(applyEdits(text, edits...))(t)
}
