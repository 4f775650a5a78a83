// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/tpmsim"
)

// The real OpenBao and systemd are in internal/operator/autounseal, test/boot and test/vm. These stand in
// for them where they would be slow, or have to misbehave.

// sealingSystemctl says that all units run. A restart of OpenBao takes away the file open.
const sealingSystemctl = `#!/bin/sh
case "$*" in
*LoadState*) echo loaded ;;
*ActiveState*) echo active ;;
*=Id*) echo "$5" ;;
"restart openbao.service") rm "${0%/*}/open" ;;
esac
`

var paperShares = []string{strings.Repeat("a1", 33), strings.Repeat("b2", 33)}

// A sealedMachine has a TPM, and a server that the shares on paper open.
type sealedMachine struct {
	t    *testing.T
	root string
	tpm  *tpmsim.TPM
	ca   *testca.CA

	sync.Mutex
	certificate tls.Certificate
	status      map[string]any // beside sealed and progress
	listener    map[string]any
	entered     []string
	received    int              // shares
	instead     http.HandlerFunc // of taking a share
}

func newSealedMachine(t *testing.T) *sealedMachine {
	t.Helper()
	m := &sealedMachine{t: t, root: t.TempDir(), tpm: tpmsim.Start(t), ca: testca.New(t, "listener")}
	m.certify(m.ca, time.Time{})
	server := httptest.NewUnstartedServer(m)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		m.Lock()
		defer m.Unlock()
		return &tls.Config{Certificates: []tls.Certificate{m.certificate}}, nil
	}}
	m.status = map[string]any{"type": "shamir", "initialized": true, "t": 2}
	m.listener = map[string]any{"address": strings.Replace(server.Listener.Addr().String(), "127.0.0.1", "0.0.0.0", 1)}
	server.StartTLS()
	t.Cleanup(server.Close)
	must.OK(t, os.WriteFile(m.root+"/systemctl", []byte(sealingSystemctl), 0o700))
	must.OK(t, os.WriteFile(m.root+"/ca.pem", m.ca.RootPEM, 0o600))
	m.placeInUnit("openbao.service", os.Getpid())
	m.placeInUnit("other.service", os.Getpid())
	for name, value := range map[string]string{"PATH": m.root + ":" + os.Getenv("PATH"), "BAO_ADDR": server.URL, "BAO_CACERT": m.root + "/ca.pem", "BAO_TOKEN": "s.test"} {
		t.Setenv(name, value)
	}
	return m
}

// placeInUnit lists a process as the only one of a unit, in the layout of version 1 cgroups.
func (m *sealedMachine) placeInUnit(unit string, pid int) {
	m.t.Helper()
	group := filepath.Join(m.root, "sys/fs/cgroup/systemd/system.slice", unit)
	must.OK(m.t, os.MkdirAll(group, 0o755))
	must.OK(m.t, os.WriteFile(group+"/cgroup.procs", []byte(strconv.Itoa(pid)+"\n"), 0o644))
}

func (m *sealedMachine) change(do func()) { m.Lock(); defer m.Unlock(); do() }

func (m *sealedMachine) certify(ca *testca.CA, until time.Time) {
	pair, err := tls.X509KeyPair(ca.Issue(m.t, testca.Want{Name: "bao", IPs: []string{"127.0.0.1"}, Usages: testca.Server(), NotAfter: until}))
	must.OK(m.t, err)
	m.change(func() { m.certificate = pair })
}

func (m *sealedMachine) sealed() bool { _, err := os.Stat(m.root + "/open"); return err != nil }

func (m *sealedMachine) seal() { _ = os.Remove(m.root + "/open") }

func (m *sealedMachine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	m.Lock()
	defer m.Unlock()
	switch {
	case r.URL.Path == "/v1/sys/config/state/sanitized":
		json.NewEncoder(w).Encode(map[string]any{"data": map[string]any{"listeners": []any{map[string]any{"type": "tcp", "config": m.listener}}}})
	case r.Method == http.MethodPut && m.instead != nil:
		m.instead(w, r)
	case r.Method == http.MethodPut && !m.take(r):
		http.Error(w, `{"errors":["cipher: message authentication failed"]}`, http.StatusBadRequest)
	default:
		m.status["sealed"], m.status["progress"] = m.sealed(), len(m.entered)
		json.NewEncoder(w).Encode(m.status)
	}
}

func (m *sealedMachine) take(r *http.Request) bool {
	var body struct{ Key string }
	if json.NewDecoder(r.Body).Decode(&body); body.Key == "" {
		m.entered = nil
		return true
	}
	m.received++
	if m.entered = append(m.entered, body.Key); len(m.entered) < len(paperShares) {
		return true
	}
	right := slices.Equal(m.entered, paperShares)
	m.entered = nil
	return right && os.WriteFile(m.root+"/open", nil, 0o600) == nil
}

// run runs the command, and fails the test if it prints a share.
func (m *sealedMachine) run(ctx context.Context, c autoUnsealCommand, stdin io.Reader, output string) (code int, said string) {
	m.t.Helper()
	var out strings.Builder
	c.root = m.root
	code = complain(&out, c.Run(&job{ctx: ctx, cli: &cli{Output: output}, stdin: stdin, stdout: &out, stderr: &out}))
	m.wantNoShare(out.String())
	return code, out.String()
}

func (m *sealedMachine) wantNoShare(text string) {
	m.t.Helper()
	for _, share := range paperShares {
		if raw, _ := hex.DecodeString(share); strings.Contains(text, share[:16]) || strings.Contains(text, base64.StdEncoding.EncodeToString(raw)[:16]) {
			m.t.Errorf("a share is in %s", text)
		}
	}
}

func (m *sealedMachine) want(c autoUnsealCommand, piped string, code int, words string) {
	m.t.Helper()
	if got, said := m.run(m.t.Context(), c, strings.NewReader(piped), "text"); got != code || !strings.Contains(said, words) {
		m.t.Fatalf("exit code %d, want %d and %q:\n%s", got, code, words, said)
	}
}

func (m *sealedMachine) piped() autoUnsealCommand {
	return autoUnsealCommand{Yes: true, TPM: m.tpm.Device()}
}

func (m *sealedMachine) keep() {
	m.t.Helper()
	m.want(m.piped(), strings.Join(paperShares, "\n"), 0, "will open itself")
}

func (m *sealedMachine) kept() string {
	text, _ := os.ReadFile(filepath.Join(m.root, autounseal.File))
	return string(text)
}

func TestAutoUnsealKeepsAndEnters(t *testing.T) {
	m := newSealedMachine(t)
	t.Setenv("HOME", m.root)
	t.Setenv("BAO_TOKEN", "") // nobody can log in while it is sealed
	m.want(m.piped(), "\ufeff"+paperShares[0]+" \r\n\r\nUnseal Key 2: "+strings.ToUpper(paperShares[1])+"\r\nspare\r\n", 0, "will open itself")
	m.wantNoShare(m.kept())
	m.want(m.piped(), "", exitOther, "bao login")
	t.Setenv("BAO_TOKEN", "s.test")
	m.change(func() { m.listener["address"] = "192.0.2.1:8200" }) // of the active node
	code, said := m.run(t.Context(), autoUnsealCommand{Yes: true}, strings.NewReader(strings.Join(paperShares, "\n")), "json")
	if code != 0 || !strings.Contains(said, `"shares_kept": true`) || !strings.Contains(said, `"restarted": true`) || !strings.Contains(m.kept(), `"version": 1`) {
		t.Errorf("%d: %s\n%s", code, said, m.kept())
	}
	m.seal()
	m.change(func() { m.entered = []string{"of somebody who has begun to type"} })
	m.want(autoUnsealCommand{AtStart: true}, "", 0, "OpenBao is open")
	if m.sealed() {
		t.Error("it is sealed")
	}
	m.change(func() { m.status["type"] = "static" })
	m.want(m.piped(), "", 0, "omen auto-unseal --off")
	m.want(autoUnsealCommand{Off: true}, "", 0, "waits for people")
	m.change(func() { m.status["type"] = "shamir" })
	m.want(autoUnsealCommand{AtStart: true}, "", exitOther, "hint: run omen auto-unseal")
	m.keep()
}

func TestAutoUnsealAtTerminal(t *testing.T) {
	m := newSealedMachine(t)
	c := autoUnsealCommand{TPM: m.tpm.Device()}
	code, said := m.run(t.Context(), c, terminal(t, "n\n"), "text")
	if !strings.Contains(said, "can then open OpenBao, with every secret and CA key in it.\n") || code != exitOther || m.kept() != "" {
		t.Errorf("declined: %d: %s", code, said)
	}
	typed := terminal(t, "y\n"+paperShares[0]+"\n"+paperShares[0]+"\noops\n"+paperShares[1]+"\nspare\n")
	code, said = m.run(t.Context(), c, typed, "text")
	if code != 0 || strings.Count(said, "Key share 2 of 2: ") != 3 || !strings.Contains(said, "entered before") {
		t.Errorf("%d: %s", code, said)
	}
	if left, err := unix.IoctlGetInt(int(typed.Fd()), unix.TIOCINQ); left != 0 || err != nil {
		t.Errorf("%d bytes are left for the shell, %v", left, err)
	}
}

// onWrite is a writer that calls a function.
type onWrite func()

func (do onWrite) Write(p []byte) (int, error) { do(); return len(p), nil }

func TestSharesAreNotEchoed(t *testing.T) {
	typed := terminal(t, "")
	echoes := func() bool {
		now, err := unix.IoctlGetTermios(int(typed.Fd()), unix.TCGETS)
		must.OK(t, err)
		return now.Lflag&unix.ECHO != 0
	}
	ctx, interrupt := context.WithCancel(t.Context())
	asked := true
	j := &job{ctx: ctx, stdin: typed, stderr: onWrite(func() { asked = echoes(); interrupt() })}
	if _, err := j.askShares(2); err == nil || asked || !echoes() {
		t.Errorf("%v; echo at the question: %v, after an interruption: %v", err, asked, echoes())
	}
}

// None of these changes what is kept.
func TestAutoUnsealRefuses(t *testing.T) {
	m := newSealedMachine(t)
	m.keep()
	before, both := m.kept(), strings.Join(paperShares, "\n")
	m.want(autoUnsealCommand{}, both, exitUsage, "--yes")
	m.want(m.piped(), paperShares[0], exitOther, "key share 2 of 2: the input has ended")
	m.want(m.piped(), paperShares[0]+"\n"+paperShares[1][1:], exitOther, "key share 2 of 2: this is not a key share")
	m.want(m.piped(), strings.Repeat("a", 2*maxLine), exitOther, "too long")
	m.want(autoUnsealCommand{TPM: "unix:" + m.root + "/none"}, both, exitOther, "this machine has no TPM 2.0")
	m.want(autoUnsealCommand{Unit: "dev-sda.device"}, both, exitOther, "--unit NAME")
	m.want(autoUnsealCommand{Yes: true, Unit: "other.service"}, both, exitOther, "OpenBao is open after a restart of other.service")
	for _, c := range []struct {
		in    map[string]any
		field string
		value any
		code  int
		words string
	}{
		{m.status, "type", "static", 0, "OpenBao already opens itself (seal: static)\nDelete the key shares"},
		{m.status, "initialized", false, exitOther, "not initialized"},
		{m.status, "storage_type", "inmem", exitOther, "loses them at each start"},
		{m.status, "t", 1 << 20, exitOther, "expected 1 to 255"},
		{m.listener, "tls_disable", "true", exitOther, "no listener with TLS"},
		{m.listener, "tls_disable", 1, exitOther, "no listener with TLS"},
	} {
		m.change(func() { c.in[c.field], c.value = c.value, c.in[c.field] })
		m.want(m.piped(), both, c.code, c.words)
		m.change(func() { c.in[c.field] = c.value })
	}
	if m.sealed() {
		t.Error("OpenBao was restarted")
	}
	m.want(m.piped(), paperShares[1]+"\n"+paperShares[0], exitRefused, "hint: OpenBao is sealed; enter them again: omen auto-unseal")

	ctx, interrupt := context.WithCancel(t.Context())
	m.change(func() {
		m.instead = func(_ http.ResponseWriter, r *http.Request) { io.ReadAll(r.Body); interrupt(); <-r.Context().Done() }
	})
	if code, said := m.run(ctx, m.piped(), strings.NewReader(both), "text"); code == 0 || !strings.Contains(said, "OpenBao may be sealed") || m.kept() != before {
		t.Errorf("%d: %s\nkept: %s", code, said, m.kept())
	}
}

// In none of these is a share sent.
func TestAutoUnsealAtStartRefuses(t *testing.T) {
	m, atStart := newSealedMachine(t), autoUnsealCommand{AtStart: true}
	m.keep()
	m.seal()
	good, file := m.kept(), filepath.Join(m.root, autounseal.File)
	for text, words := range map[string]string{
		"": "hint: run omen auto-unseal", "{}": "incomplete", good[:len(good)/2]: "hint: run omen auto-unseal",
		`{"version": 2, "shares": "other"}`:                       "has version 2",
		strings.Replace(good, `"127.0.0.1",`, `"other.test",`, 1): "not other.test",
		strings.Replace(good, m.tpm.Socket(), m.root+"/none", 1):  "OpenBao goes on waiting for key shares",
	} {
		must.OK(t, os.WriteFile(file, []byte(text), 0o600))
		code, said := m.run(t.Context(), atStart, nil, "text")
		if code == 0 || !strings.Contains(said, words) {
			t.Errorf("want %q: %d: %s", words, code, said)
		}
	}
	must.OK(t, os.WriteFile(file, []byte(good), 0o600))
	must.OK(t, os.Chmod(file, 0o666))
	m.want(atStart, "", exitOther, "hint: run omen auto-unseal")
	must.OK(t, os.Chmod(file, 0o600))
	m.change(func() { m.status["t"] = 3 })
	m.want(atStart, "", exitOther, "the key shares were changed")
	m.change(func() { m.status["t"], m.status["type"] = 2, "transit" })
	m.want(atStart, "", 0, "already opens itself")
	m.change(func() { m.status["type"] = "shamir" })
	m.certify(m.ca, time.Now().Add(-time.Minute))
	m.want(atStart, "", exitUnreachable, "expired")
	next := testca.New(t, "next")
	m.certify(next, time.Time{})
	m.want(atStart, "", exitUnreachable, "run omen auto-unseal with BAO_CACERT")
	if m.change(func() { m.received -= len(paperShares) }); m.received != 0 {
		t.Errorf("%d shares were sent", m.received)
	}

	must.OK(t, os.WriteFile(m.root+"/ca.pem", slices.Concat(m.ca.RootPEM, next.RootPEM), 0o600))
	m.keep()
	m.seal()
	m.certify(m.ca, time.Time{}) // each CA of the file is good
	m.want(atStart, "", 0, "OpenBao is open")
}

// What a server says stays text, and a share that it repeats is not shown.
func TestAutoUnsealHostileServer(t *testing.T) {
	m, judge := newSealedMachine(t), termtest.New(t)
	m.keep()
	try := func(what string, commands ...autoUnsealCommand) {
		for _, c := range commands {
			_, said := m.run(t.Context(), c, strings.NewReader(strings.Join(paperShares, "\n")), "text")
			judge.Read(what, said)
		}
	}
	m.change(func() { m.listener["address"] = termtest.Hostile + ":8200" })
	m.seal()
	m.change(func() {
		m.instead = func(w http.ResponseWriter, r *http.Request) {
			sent, _ := io.ReadAll(r.Body)
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(http.StatusTemporaryRedirect)
			json.NewEncoder(w).Encode(map[string]any{"errors": []string{termtest.Hostile, string(sent)}})
		}
	})
	try("error", m.piped(), autoUnsealCommand{AtStart: true})
	must.OK(t, os.WriteFile(m.root+"/open", nil, 0o600))
	try("address", m.piped())
	m.change(func() { m.status["type"] = termtest.Hostile })
	try("type", m.piped(), autoUnsealCommand{AtStart: true})
}
