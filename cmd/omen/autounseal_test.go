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
	"funlab.casa/omen/internal/testutil/stall"
	"funlab.casa/omen/internal/testutil/termtest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

// These tests use a fake OpenBao and a fake systemctl, for cases in which the real programs would
// be slow or would have to misbehave. The tests in internal/operator/autounseal, test/boot and
// test/vm use the real programs.

// fakeSystemctl is a script that reports every unit as active. When it restarts openbao.service, it
// seals the fake server by deleting the marker file "open".
const fakeSystemctl = `#!/bin/sh
case "$*" in
*LoadState*) echo loaded ;;
*ActiveState*) echo active ;;
*=Id*) echo "$5" ;;
"restart openbao.service") rm "${0%/*}/open" ;;
esac
`

var testShares = []string{strings.Repeat("a1", 33), strings.Repeat("b2", 33)}

// An unsealFixture simulates a machine with a software TPM and a fake OpenBao. The key shares in
// testShares unseal that server.
type unsealFixture struct {
	t    *testing.T
	root string
	tpm  *tpmsim.TPM
	ca   *testca.CA

	sync.Mutex
	certificate     tls.Certificate
	status          map[string]any // seal status; ServeHTTP sets "sealed" and "progress"
	listenerConfig  map[string]any
	submittedShares []string
	shareCount      int              // total number of shares received
	unsealHandler   http.HandlerFunc // if set, handles unseal requests
}

func newUnsealFixture(t *testing.T) *unsealFixture {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	f := &unsealFixture{t: t, root: t.TempDir(), tpm: tpmsim.Start(t), ca: testca.New(t, "listener")}
	f.issueListenerCert(f.ca, time.Time{})
	server := httptest.NewUnstartedServer(f)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		f.Lock()
		defer f.Unlock()
		return &tls.Config{Certificates: []tls.Certificate{f.certificate}}, nil
	}}
	f.status = map[string]any{"type": "shamir", "initialized": true, "t": 2}
	f.listenerConfig = map[string]any{"address": strings.Replace(server.Listener.Addr().String(), "127.0.0.1", "0.0.0.0", 1)}
	server.StartTLS()
	t.Cleanup(server.Close)
	must.OK(t, os.WriteFile(f.root+"/systemctl", []byte(fakeSystemctl), 0o700))
	must.OK(t, os.WriteFile(f.root+"/ca.pem", f.ca.RootPEM, 0o600))
	f.placeInUnit("openbao.service", os.Getpid())
	f.placeInUnit("other.service", os.Getpid())
	for name, value := range map[string]string{"PATH": f.root + ":" + os.Getenv("PATH"), "BAO_ADDR": server.URL, "BAO_CACERT": f.root + "/ca.pem", "BAO_TOKEN": "s.test"} {
		t.Setenv(name, value)
	}
	return f
}

// placeInUnit creates a fake cgroup v1 hierarchy in which pid is the only process of unit.
func (f *unsealFixture) placeInUnit(unit string, pid int) {
	f.t.Helper()
	group := filepath.Join(f.root, "sys/fs/cgroup/systemd/system.slice", unit)
	must.OK(f.t, os.MkdirAll(group, 0o755))
	must.OK(f.t, os.WriteFile(group+"/cgroup.procs", []byte(strconv.Itoa(pid)+"\n"), 0o644))
}

func (f *unsealFixture) withLock(fn func()) {
	f.Lock()
	defer f.Unlock()
	fn()
}

func (f *unsealFixture) issueListenerCert(ca *testca.CA, notAfter time.Time) {
	pair, err := tls.X509KeyPair(ca.Issue(f.t, testca.LeafOptions{Name: "bao", IPs: []string{"127.0.0.1"}, Usages: testca.ServerUsage(), NotAfter: notAfter}))
	must.OK(f.t, err)
	f.withLock(func() { f.certificate = pair })
}

func (f *unsealFixture) isSealed() bool { _, err := os.Stat(f.root + "/open"); return err != nil }

func (f *unsealFixture) seal() { _ = os.Remove(f.root + "/open") }

func (f *unsealFixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.Lock()
	defer f.Unlock()
	switch {
	case r.URL.Path == "/v1/sys/config/state/sanitized":
		json.NewEncoder(w).Encode(map[string]any{"data": map[string]any{"listeners": []any{map[string]any{"type": "tcp", "config": f.listenerConfig}}}})
	case r.Method == http.MethodPut && f.unsealHandler != nil:
		f.unsealHandler(w, r)
	case r.Method == http.MethodPut && !f.acceptShare(r):
		http.Error(w, `{"errors":["cipher: message authentication failed"]}`, http.StatusBadRequest)
	default:
		f.status["sealed"] = f.isSealed()
		f.status["progress"] = len(f.submittedShares)
		json.NewEncoder(w).Encode(f.status)
	}
}

func (f *unsealFixture) acceptShare(r *http.Request) bool {
	var body struct{ Key string }
	json.NewDecoder(r.Body).Decode(&body)
	if body.Key == "" {
		f.submittedShares = nil
		return true
	}
	f.shareCount++
	f.submittedShares = append(f.submittedShares, body.Key)
	if len(f.submittedShares) < len(testShares) {
		return true
	}
	correct := slices.Equal(f.submittedShares, testShares)
	f.submittedShares = nil
	return correct && os.WriteFile(f.root+"/open", nil, 0o600) == nil
}

// run runs the command and returns its exit code and output. It fails the test if the output
// contains a share.
func (f *unsealFixture) run(ctx context.Context, c autoUnsealCommand, stdin io.Reader, format string) (code int, output string) {
	f.t.Helper()
	var out strings.Builder
	c.root = f.root
	code = handleError(&out, c.Run(&session{ctx: ctx, cli: &cli{Output: format}, stdin: stdin, stdout: &out, stderr: &out}))
	f.checkNoShareLeaked(out.String())
	return code, out.String()
}

func (f *unsealFixture) checkNoShareLeaked(text string) {
	f.t.Helper()
	for _, share := range testShares {
		if raw, _ := hex.DecodeString(share); strings.Contains(text, share[:16]) || strings.Contains(text, base64.StdEncoding.EncodeToString(raw)[:16]) {
			f.t.Errorf("a share is in %s", text)
		}
	}
}

func (f *unsealFixture) runAndExpect(c autoUnsealCommand, input string, code int, wantOutput string) {
	f.t.Helper()
	if got, output := f.run(f.t.Context(), c, strings.NewReader(input), "text"); got != code || !strings.Contains(output, wantOutput) {
		f.t.Fatalf("exit code %d, want %d and %q:\n%s", got, code, wantOutput, output)
	}
}

func (f *unsealFixture) nonInteractiveCommand() autoUnsealCommand {
	return autoUnsealCommand{Yes: true, TPM: f.tpm.Device()}
}

func (f *unsealFixture) storeShares() {
	f.t.Helper()
	f.runAndExpect(f.nonInteractiveCommand(), strings.Join(testShares, "\n"), 0, "will be unsealed automatically")
}

func (f *unsealFixture) readSharesFile() string {
	text, _ := os.ReadFile(filepath.Join(f.root, autounseal.SharesPath))
	return string(text)
}

func TestAutoUnsealStoresAndSubmitsShares(t *testing.T) {
	f := newUnsealFixture(t)
	t.Setenv("HOME", f.root)
	t.Setenv("BAO_TOKEN", "") // an operator cannot log in while OpenBao is sealed
	f.runAndExpect(f.nonInteractiveCommand(), "\ufeff"+testShares[0]+" \r\n\r\nUnseal Key 2: "+strings.ToUpper(testShares[1])+"\r\nspare\r\n", 0, "will be unsealed automatically")
	f.checkNoShareLeaked(f.readSharesFile())
	f.runAndExpect(f.nonInteractiveCommand(), "", exitOther, "bao login")
	t.Setenv("BAO_TOKEN", "s.test")
	f.withLock(func() { f.listenerConfig["address"] = "192.0.2.1:8200" }) // simulates a different node being active
	code, output := f.run(t.Context(), autoUnsealCommand{Yes: true}, strings.NewReader(strings.Join(testShares, "\n")), "json")
	if code != 0 || !strings.Contains(output, `"shares_kept": true`) || !strings.Contains(output, `"restarted": true`) || !strings.Contains(f.readSharesFile(), `"version": 1`) {
		t.Errorf("%d: %s\n%s", code, output, f.readSharesFile())
	}
	f.seal()
	f.withLock(func() { f.submittedShares = []string{"a share that an operator has entered"} })
	f.runAndExpect(autoUnsealCommand{AtStart: true}, "", 0, "OpenBao is unsealed")
	if f.isSealed() {
		t.Error("it is sealed")
	}
	f.withLock(func() { f.status["type"] = "static" })
	f.runAndExpect(f.nonInteractiveCommand(), "", 0, "omen auto-unseal --off")
	f.runAndExpect(autoUnsealCommand{Off: true, Yes: true}, "", 0, "unseal OpenBao manually")
	f.withLock(func() { f.status["type"] = "shamir" })
	f.runAndExpect(autoUnsealCommand{AtStart: true}, "", exitOther, "hint: as root, run: omen auto-unseal")
	f.storeShares()
}

func TestAutoUnsealPromptsAtTerminal(t *testing.T) {
	f := newUnsealFixture(t)
	c := autoUnsealCommand{TPM: f.tpm.Device()}
	code, output := f.run(t.Context(), c, openTestTerminal(t, "n\n"), "text")
	if !strings.Contains(output, "can then unseal OpenBao, and read every secret and CA key in it.\n") || code != exitOther || f.readSharesFile() != "" {
		t.Errorf("declined: %d: %s", code, output)
	}
	tty := openTestTerminal(t, "y\n"+testShares[0]+"\n"+testShares[0]+"\noops\n"+testShares[1]+"\nspare\n")
	code, output = f.run(t.Context(), c, tty, "text")
	if code != 0 || strings.Count(output, "Key share 2 of 2: ") != 3 || !strings.Contains(output, "you have already entered this key share") {
		t.Errorf("%d: %s", code, output)
	}
	if unread, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCINQ); unread != 0 || err != nil {
		t.Errorf("%d bytes are left for the shell, %v", unread, err)
	}
}

func TestAutoUnsealWarnsBeforeItsQuestions(t *testing.T) {
	f := newUnsealFixture(t)
	_, output := f.run(t.Context(), autoUnsealCommand{TPM: f.tpm.Device()}, openTestTerminal(t, "n\n"), "text")
	if !strings.Contains(output, "if a key share is wrong, OpenBao stays sealed") {
		t.Errorf("first setup: %s", output)
	}
	f.storeShares()
	for _, answer := range []string{"n", "y"} {
		_, output := f.run(t.Context(), autoUnsealCommand{Off: true}, openTestTerminal(t, answer+"\n"), "text")
		if isDeleted := f.readSharesFile() == ""; isDeleted != (answer == "y") || !strings.Contains(output, "WARNING: this deletes") {
			t.Errorf("--off, answer %s: %s", answer, output)
		}
	}
}

func TestAutoUnsealOffNeedsYesInScripts(t *testing.T) {
	f := newUnsealFixture(t)
	f.storeShares()
	f.runAndExpect(autoUnsealCommand{Off: true}, "y\n", exitUsage, "use --yes")
	if f.readSharesFile() == "" {
		t.Fatal("the key shares were deleted without a confirmation")
	}
	f.runAndExpect(autoUnsealCommand{Off: true, Yes: true}, "", 0, "No key shares are stored")
	if f.readSharesFile() != "" {
		t.Error("--yes has left the key shares")
	}
	f.runAndExpect(autoUnsealCommand{Off: true}, "", 0, "No key shares are stored") // nothing is left to confirm
}

// writeHook is an io.Writer that calls the function on each write and discards the data.
type writeHook func()

func (fn writeHook) Write(p []byte) (int, error) { fn(); return len(p), nil }

func TestSharesAreNotEchoed(t *testing.T) {
	tty := openTestTerminal(t, "")
	echoEnabled := func() bool {
		termios, err := unix.IoctlGetTermios(int(tty.Fd()), unix.TCGETS)
		must.OK(t, err)
		return termios.Lflag&unix.ECHO != 0
	}
	ctx, interrupt := context.WithCancel(t.Context())
	echoAtPrompt := true
	s := &session{ctx: ctx, stdin: tty, stderr: writeHook(func() { echoAtPrompt = echoEnabled(); interrupt() })}
	if _, err := s.promptForShares(2); err == nil || echoAtPrompt || !echoEnabled() {
		t.Errorf("%v; echo at the question: %v, after an interruption: %v", err, echoAtPrompt, echoEnabled())
	}
}

// TestAutoUnsealFailureKeepsStoredShares checks that a rejected or interrupted setup leaves the
// stored shares unchanged.
func TestAutoUnsealFailureKeepsStoredShares(t *testing.T) {
	f := newUnsealFixture(t)
	f.storeShares()
	before := f.readSharesFile()
	allShares := strings.Join(testShares, "\n")
	f.runAndExpect(autoUnsealCommand{}, allShares, exitUsage, "--yes")
	f.runAndExpect(f.nonInteractiveCommand(), testShares[0], exitOther, "key share 2 of 2: unexpected end of input")
	f.runAndExpect(f.nonInteractiveCommand(), testShares[0]+"\n"+testShares[1][1:], exitOther, "key share 2 of 2: this is not a key share")
	f.runAndExpect(f.nonInteractiveCommand(), strings.Repeat("a", 2*maxInputLineLength), exitOther, "too long")
	f.runAndExpect(autoUnsealCommand{TPM: "unix:" + f.root + "/none"}, allShares, exitOther, "this machine has no TPM 2.0")
	f.runAndExpect(autoUnsealCommand{Unit: "dev-sda.device"}, allShares, exitOther, "--unit NAME")
	f.runAndExpect(autoUnsealCommand{Yes: true, Unit: "other.service"}, allShares, exitOther, "OpenBao is still unsealed after a restart of other.service")
	for _, tc := range []struct {
		target     map[string]any
		field      string
		value      any
		wantCode   int
		wantOutput string
	}{
		{f.status, "type", "static", 0, "OpenBao already unseals itself (seal: static)\nTo delete the key shares"},
		{f.status, "initialized", false, exitOther, "not initialized"},
		{f.status, "storage_type", "inmem", exitOther, "loses it at every restart"},
		{f.status, "t", 1 << 20, exitOther, "expected 1 to 255"},
		{f.listenerConfig, "tls_disable", "true", exitOther, "no listener with TLS"},
		{f.listenerConfig, "tls_disable", 1, exitOther, "no listener with TLS"},
	} {
		f.withLock(func() { tc.target[tc.field], tc.value = tc.value, tc.target[tc.field] })
		f.runAndExpect(f.nonInteractiveCommand(), allShares, tc.wantCode, tc.wantOutput)
		f.withLock(func() { tc.target[tc.field] = tc.value })
	}
	if f.isSealed() {
		t.Error("OpenBao was restarted")
	}
	f.runAndExpect(f.nonInteractiveCommand(), testShares[1]+"\n"+testShares[0], exitRefused, "hint: OpenBao is sealed. Next, enter the key shares again: omen auto-unseal")

	ctx, interrupt := context.WithCancel(t.Context())
	f.withLock(func() {
		f.unsealHandler = func(w http.ResponseWriter, r *http.Request) { io.ReadAll(r.Body); interrupt(); stall.Handler(w, r) }
	})
	if wantCode, output := f.run(ctx, f.nonInteractiveCommand(), strings.NewReader(allShares), "text"); wantCode == 0 || !strings.Contains(output, "OpenBao may be sealed") || f.readSharesFile() != before {
		t.Errorf("%d: %s\nkept: %s", wantCode, output, f.readSharesFile())
	}
}

func TestAutoUnsealAtStartWithFailedChecks(t *testing.T) {
	const setUpAgainHint = "hint: set up auto-unseal again: omen auto-unseal"
	f := newUnsealFixture(t)
	atStartCommand := autoUnsealCommand{AtStart: true}
	f.storeShares()
	f.seal()
	validFile := f.readSharesFile()
	file := filepath.Join(f.root, autounseal.SharesPath)
	for text, wantOutput := range map[string]string{
		"": setUpAgainHint, "{}": "incomplete", validFile[:len(validFile)/2]: setUpAgainHint,
		`{"version": 2, "shares": "other"}`:                            "has version 2",
		strings.Replace(validFile, `"127.0.0.1",`, `"other.test",`, 1): "not other.test",
		strings.Replace(validFile, f.tpm.Socket(), f.root+"/none", 1):  "so OpenBao stays sealed",
	} {
		must.OK(t, os.WriteFile(file, []byte(text), 0o600))
		code, output := f.run(t.Context(), atStartCommand, nil, "text")
		if code == 0 || !strings.Contains(output, wantOutput) {
			t.Errorf("want %q: %d: %s", wantOutput, code, output)
		}
	}
	must.OK(t, os.WriteFile(file, []byte(validFile), 0o600))
	must.OK(t, os.Chmod(file, 0o666))
	f.runAndExpect(atStartCommand, "", exitOther, setUpAgainHint)
	must.OK(t, os.Chmod(file, 0o600))
	f.withLock(func() { f.status["t"] = 3 })
	f.runAndExpect(atStartCommand, "", exitOther, "the key shares were changed")
	f.withLock(func() { f.status["t"], f.status["type"] = 2, "transit" })
	f.runAndExpect(atStartCommand, "", 0, "already unseals itself")
	f.withLock(func() { f.status["type"] = "shamir" })
	f.issueListenerCert(f.ca, time.Now().Add(-time.Minute))
	f.runAndExpect(atStartCommand, "", exitUnreachable, "expired")
	nextCA := testca.New(t, "next")
	f.issueListenerCert(nextCA, time.Time{})
	f.runAndExpect(atStartCommand, "", exitUnreachable, "set BAO_CACERT to its CA, and run: omen auto-unseal")
	f.withLock(func() { f.shareCount -= len(testShares) })
	if f.shareCount != 0 {
		t.Errorf("%d shares were sent", f.shareCount)
	}

	must.OK(t, os.WriteFile(f.root+"/ca.pem", slices.Concat(f.ca.RootPEM, nextCA.RootPEM), 0o600))
	f.storeShares()
	f.seal()
	f.issueListenerCert(f.ca, time.Time{}) // any CA in the bundle must be accepted
	f.runAndExpect(atStartCommand, "", 0, "OpenBao is unsealed")
}

// TestAutoUnsealSanitizesHostileServerOutput checks that text from the server cannot control the
// terminal. A key share that the server echoes back must not be printed.
func TestAutoUnsealSanitizesHostileServerOutput(t *testing.T) {
	f := newUnsealFixture(t)
	checker := termtest.New(t)
	f.storeShares()
	check := func(name string, commands ...autoUnsealCommand) {
		for _, c := range commands {
			_, output := f.run(t.Context(), c, strings.NewReader(strings.Join(testShares, "\n")), "text")
			checker.CheckText(name, output)
		}
	}
	f.withLock(func() { f.listenerConfig["address"] = termtest.HostileInput + ":8200" })
	f.seal()
	f.withLock(func() {
		f.unsealHandler = func(w http.ResponseWriter, r *http.Request) {
			sent, _ := io.ReadAll(r.Body)
			w.Header().Set("Location", "/elsewhere")
			w.WriteHeader(http.StatusTemporaryRedirect)
			json.NewEncoder(w).Encode(map[string]any{"errors": []string{termtest.HostileInput, string(sent)}})
		}
	})
	check("error", f.nonInteractiveCommand(), autoUnsealCommand{AtStart: true})
	must.OK(t, os.WriteFile(f.root+"/open", nil, 0o600))
	check("address", f.nonInteractiveCommand())
	f.withLock(func() { f.status["type"] = termtest.HostileInput })
	check("type", f.nonInteractiveCommand(), autoUnsealCommand{AtStart: true})
}
