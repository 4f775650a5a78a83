// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

const wrappingToken = "s.the-wrapping-token-of-the-test"

// newTicketFile writes a valid ticket file, and returns the parsed file and its path.
func newTicketFile(t *testing.T) (*TicketFile, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ticket")
	writePrivateFile(t, path, wrappingToken+"\n")
	file, err := ReadTicketFile(path, nil)
	must.OK(t, err)
	return file, path
}

func fileExists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// TestLoginWithTicket covers each response that OpenBao can give to a ticket.
func TestLoginWithTicket(t *testing.T) {
	for name, tc := range map[string]struct {
		wrapScript, loginScript    []string
		wantTickets                []bool // whether each login carries the ticket
		wantFileKept               bool
		wantErr                    string // substring of the expected error; "" to check only the rule field
		rule                       attest.Rule
		wantSpent, wantConsumedErr bool
	}{
		"good":                         {wrapScript: []string{"ticket"}, wantTickets: []bool{true}},
		"measurements are wanted":      {wrapScript: []string{"ticket"}, loginScript: []string{"event-log-needed"}, wantTickets: []bool{true, true}},
		"leader lost after the ticket": {wrapScript: []string{"ticket"}, loginScript: []string{"cut"}, wantTickets: []bool{true, true}},
		"refused":                      {wrapScript: []string{"ticket"}, loginScript: []string{"ticket"}, wantTickets: []bool{true}, wantFileKept: true, rule: "ticket", wantConsumedErr: true},
		"name taken":                   {wrapScript: []string{"ticket"}, loginScript: []string{"name-taken"}, wantTickets: []bool{true}, wantFileKept: true, rule: "name-taken", wantConsumedErr: true},
		"spent, enrolled":              {wantTickets: []bool{false}},
		"spent, not enrolled":          {loginScript: []string{"host-unknown"}, wantTickets: []bool{false}, wantFileKept: true, wantErr: "unwrap ticket", wantSpent: true},
		"spent, boot refused":          {loginScript: []string{"boot-policy"}, wantTickets: []bool{false}, wantFileKept: true, rule: "boot-policy"},
		"answer lost, spent":           {wrapScript: []string{"lost"}, loginScript: []string{"host-unknown"}, wantTickets: []bool{false}, wantFileKept: true, wantErr: "an earlier attempt whose response was lost", wantSpent: true},
		"swapped":                      {wrapScript: []string{"swapped"}, wantFileKept: true, wantErr: `created by "sys/wrapping/wrap"`},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFakeBao(t, tc.loginScript...)
			s.wrapScript = tc.wrapScript
			f := newLoginFixture(t, s)
			file, path := newTicketFile(t)
			_, err := f.login(t, file)
			success := tc.wantErr == "" && tc.rule == ""
			if (err == nil) != success || err != nil && !strings.Contains(err.Error(), tc.wantErr) {
				t.Fatalf("error %v", err)
			}
			var e *bao.Error
			if errors.As(err, &e) && (e.Rule != tc.rule || e.WrappingTokenInvalid() != tc.wantSpent) || errors.Is(err, ErrTicketConsumed) != tc.wantConsumedErr {
				t.Errorf("error %v: rule %q, spent %t", err, e.Rule, e.WrappingTokenInvalid())
			}
			var stepErr *StepError
			if errors.As(err, &stepErr) && stepErr.Step != StepLogin {
				t.Errorf("step %s", stepErr.Step)
			}
			if fileExists(path) != tc.wantFileKept {
				t.Errorf("the file is there: %t", fileExists(path))
			}
			checkTickets(t, s, tc.wantTickets)
			checkNoTicketLeak(t, fmt.Sprint(err)+f.logOutput.String())
		})
	}
}

func checkTickets(t *testing.T, bao *fakeBao, want []bool) {
	t.Helper()
	if len(bao.logins) != len(want) {
		t.Fatalf("%d logins, want %d", len(bao.logins), len(want))
	}
	for i, login := range bao.logins {
		if got := bytes.Equal(login.Ticket, wrappedTicket); got != want[i] || login.Ticket != nil && !got {
			t.Errorf("login %d with ticket: %t", i, got)
		}
	}
	if n := bao.countRequests("/unwrap"); n > 1 {
		t.Errorf("unwrapped %d times", n)
	}
}

func checkNoTicketLeak(t *testing.T, text string) {
	t.Helper()
	for _, secret := range []string{wrappingToken, base64.StdEncoding.EncodeToString(wrappedTicket), fmt.Sprintf("%x", wrappedTicket),
		strings.Trim(fmt.Sprint(wrappedTicket), "[]")} {
		if strings.Contains(text, secret) {
			t.Errorf("%q is in %q", secret, text)
		}
	}
}

// A host that fails before it can send the login must keep its ticket unused.
func TestLocalAttestationFailurePreservesTicket(t *testing.T) {
	s := newFakeBao(t)
	s.wrapScript = []string{"ticket"}
	f := newLoginFixture(t, s)
	f.tpm.EventLog = t.TempDir() // not a file, so the login fails
	file, path := newTicketFile(t)
	if _, err := f.login(t, file); err == nil || s.countRequests("/lookup") != 0 || s.countRequests("/challenge") != 1 || !fileExists(path) {
		t.Errorf("%v; asked %v", err, s.paths)
	}
}

func TestTicketFileIsRedacted(t *testing.T) {
	file, _ := newTicketFile(t)
	e := &enrolment{file: file, ticket: wrappedTicket}
	encoded, err := json.Marshal(struct{ File *TicketFile }{file})
	must.OK(t, err)
	checkNoTicketLeak(t, fmt.Sprintf("%v %+v %#v %v %v %+v %s", file, file, file, *file, e.ticket, *e.file, e.ticket)+string(encoded))
}

func TestTicketIsZeroedAfterUse(t *testing.T) {
	e := &enrolment{ticket: attest.Ticket(bytes.Clone(wrappedTicket))}
	e.finish(errors.New("refused"))
	if !bytes.Equal(e.ticket, make([]byte, attest.TicketSize)) {
		t.Error("the ticket is still there")
	}
}

func TestReadTicketFileRejectsUnsafeFiles(t *testing.T) {
	testenv.Require(t, testenv.Root())
	dir := t.TempDir()
	validFile := filepath.Join(dir, "good")
	pathOf := func(name string) string { return filepath.Join(dir, name) }
	unsafeFileCreators := map[string]func(path string) error{
		"absent":    func(string) error { return nil },
		"directory": func(path string) error { return os.Mkdir(path, 0o700) },
		"a pipe":    func(path string) error { return syscall.Mkfifo(path, 0o600) },
		"symlink":   func(path string) error { return os.Symlink(validFile, path) },
		"hard link": func(path string) error {
			return errors.Join(os.WriteFile(path, []byte(wrappingToken), 0o600), os.Link(path, path+"2"))
		},
		"group may read": func(path string) error { return os.WriteFile(path, []byte(wrappingToken), 0o640) },
		"all may read":   func(path string) error { return os.WriteFile(path, []byte(wrappingToken), 0o604) },
		"executable":     func(path string) error { return os.WriteFile(path, []byte(wrappingToken), 0o700) },
		"other owner": func(path string) error {
			return errors.Join(os.WriteFile(path, []byte(wrappingToken), 0o600), os.Chown(path, 65534, 65534))
		},
		"empty":          func(path string) error { return os.WriteFile(path, nil, 0o600) },
		"only a newline": func(path string) error { return os.WriteFile(path, []byte("\n"), 0o600) },
		"two lines":      func(path string) error { return os.WriteFile(path, []byte(wrappingToken+"\n\n"), 0o600) },
		"a space":        func(path string) error { return os.WriteFile(path, []byte(wrappingToken+" "), 0o600) },
		"too long":       func(path string) error { return os.WriteFile(path, []byte(strings.Repeat("x", 8<<10+2)), 0o600) },
		"large":          func(path string) error { return os.WriteFile(path, bytes.Repeat([]byte("x"), 1<<20), 0o600) },
	}
	writePrivateFile(t, validFile, wrappingToken)
	for name, create := range unsafeFileCreators {
		must.OK(t, create(pathOf(name)))
		_, err := ReadTicketFile(pathOf(name), nil)
		var configErr *config.Error
		if !errors.As(err, &configErr) || configErr.File != pathOf(name) || configErr.Hint == "" {
			t.Errorf("%s: %v", name, err)
		}
		checkNoTicketLeak(t, fmt.Sprint(err))
	}
	for _, mode := range []os.FileMode{0o600, 0o400} {
		must.OK(t, os.Chmod(validFile, mode))
		if _, err := ReadTicketFile(validFile, nil); err != nil {
			t.Errorf("mode %o: %v", mode, err)
		}
	}
}

func TestTicketFromStandardInput(t *testing.T) {
	s := newFakeBao(t)
	s.wrapScript = []string{"ticket"}
	file, err := ReadTicketFile("-", strings.NewReader(wrappingToken+"\n"))
	must.OK(t, err)
	must.Get(newLoginFixture(t, s).login(t, file))(t)
	checkTickets(t, s, []bool{true})
	if _, err := ReadTicketFile("-", strings.NewReader(strings.Repeat("x", 9000))); err == nil {
		t.Error("an oversized token was accepted")
	}
}

func TestReplacedTicketFileIsNotRemoved(t *testing.T) {
	s := newFakeBao(t)
	s.wrapScript = []string{"ticket"}
	f := newLoginFixture(t, s)
	file, path := newTicketFile(t)
	writePrivateFile(t, path+".new", "s.another")
	must.OK(t, os.Rename(path+".new", path))
	must.Get(f.login(t, file))(t)
	if !fileExists(path) || !strings.Contains(f.logOutput.String(), "another file") {
		t.Errorf("the file is there: %t; log %s", fileExists(path), f.logOutput.String())
	}
}
