// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/proxy"
	"funlab.casa/omen/internal/util/x509util"
)

// stubMachine is a machine below a temporary directory. A script takes the place of systemctl, and a
// handler takes the place of a sealed OpenBao that needs one key share.
type stubMachine struct {
	Machine
	t      *testing.T
	binDir string
	setup  *Setup

	mu            sync.Mutex
	status        sealStatus // changed by a test only before its first request
	afterShare    sealStatus
	refusesWrites bool
	received      []string
}

const stubSystemctl = `#!/bin/sh
echo "[$1]" >>"$0.log"
case $1$3 in
"$FAILING") echo "$FAILING failed" >&2; exit 1 ;;
*=LoadState) echo "${LOAD_STATE:-loaded}" ;;
*=ActiveState) echo "${ACTIVE_STATE:-active}" ;;
*=Id) echo "$5" ;;
esac
`

func newStubMachine(t *testing.T) *stubMachine {
	t.Helper()
	m := &stubMachine{t: t, binDir: t.TempDir()}
	m.Root = t.TempDir()
	m.Device = "unix:" + filepath.Join(m.Root, "missing-tpm")
	m.status = sealStatus{Type: Shamir, Initialized: true, Sealed: true, Threshold: 1}
	m.afterShare = sealStatus{Type: Shamir}
	must.OK(t, os.WriteFile(filepath.Join(m.binDir, "systemctl"), []byte(stubSystemctl), 0o700))
	t.Setenv("PATH", m.binDir)
	fakeUnitCgroup(t, m.Root, os.Getpid())
	server := proxy.ServeTLS(t, m)
	t.Setenv("BAO_ADDR", server.URL)
	t.Setenv("BAO_CACERT", server.CAFile)
	t.Setenv("BAO_TOKEN", "test")
	l := listener{
		Address: server.Listener.Addr().String(), Name: "127.0.0.1", CA: x509util.EncodePEM(server.Certificate()),
		owner: unitOwner{root: m.Root, unit: defaultOpenBaoUnit},
	}
	m.setup = &Setup{Unit: defaultOpenBaoUnit, machine: m.Machine, file: sharesFile{Device: m.Device, listener: l}}
	return m
}

func (m *stubMachine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	m.mu.Lock()
	defer m.mu.Unlock()
	status := m.status
	switch {
	case strings.Contains(string(body), "key"):
		m.received = append(m.received, "[share]")
		status = m.afterShare
	case r.Method == http.MethodPut:
		m.received = append(m.received, "[reset]")
	}
	if r.Method == http.MethodPut && m.refusesWrites {
		w.WriteHeader(http.StatusBadRequest)
	}
	json.NewEncoder(w).Encode(status)
}

// actions returns the commands of systemctl, followed by the writes to OpenBao.
func (m *stubMachine) actions() string {
	commands, _ := os.ReadFile(filepath.Join(m.binDir, "systemctl.log"))
	m.mu.Lock()
	defer m.mu.Unlock()
	return strings.Join(append(strings.Fields(string(commands)), m.received...), "")
}

func (m *stubMachine) write(path, content string) string {
	path = filepath.Join(m.Root, path)
	must.OK(m.t, os.MkdirAll(filepath.Dir(path), 0o700))
	must.OK(m.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

func checkErrorText(t *testing.T, err error, want string) {
	t.Helper()
	if (err == nil) != (want == "") || !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

func TestSharesAreReplacedOnlyAfterTheyUnseal(t *testing.T) {
	const enables, restarts = "[add-wants][daemon-reload]", "[reset-failed][restart]"
	for name, tc := range map[string]struct {
		needsRestart         bool
		change               func(*stubMachine)
		wantActions, wantErr string
	}{
		"sealed":                      {false, func(*stubMachine) {}, enables + "[share]", ""},
		"restart":                     {true, func(*stubMachine) {}, restarts + enables + "[share]", ""},
		"earlier attempt":             {false, func(m *stubMachine) { m.status.Progress = 1 }, enables + "[reset][share]", ""},
		"systemctl fails":             {true, func(m *stubMachine) { m.t.Setenv("FAILING", "reset-failed") }, "[reset-failed]", "failed"},
		"restart does not seal":       {true, func(m *stubMachine) { m.status.Sealed = false }, restarts, "still unsealed"},
		"unsealed by another program": {false, func(m *stubMachine) { m.status = sealStatus{Type: Shamir, Progress: 1} }, "", "unsealed OpenBao first"},
		"other threshold":             {false, func(m *stubMachine) { m.status.Threshold = 2 }, "", "it needs 2"},
		"other server name":           {false, func(m *stubMachine) { m.setup.file.Name = "other.test" }, "", "other.test"},
		"share is refused":            {false, func(m *stubMachine) { m.refusesWrites = true }, "[share]", "HTTP 400"},
		"reset is refused": {false, func(m *stubMachine) {
			m.status.Progress = 1
			m.refusesWrites = true
		}, "[reset]", "HTTP 400"},
		"stays sealed":   {false, func(m *stubMachine) { m.afterShare = sealStatus{Type: Shamir, Sealed: true, Progress: 1} }, "[share]", "do not unseal"},
		"empty response": {false, func(m *stubMachine) { m.afterShare = sealStatus{} }, "[share]", "not from OpenBao"},
	} {
		t.Run(name, func(t *testing.T) {
			m := newStubMachine(t)
			path := m.write(SharesPath, "previous")
			m.setup.NeedsRestart = tc.needsRestart
			m.mu.Lock()
			tc.change(m)
			m.mu.Unlock()
			checkErrorText(t, m.setup.replaceShares(t.Context(), parseShares(t, strings.Repeat("a1", 32))), tc.wantErr)
			kept := string(must.Get(os.ReadFile(path))(t)) == "previous"
			if m.actions() != tc.wantActions || kept != (tc.wantErr != "") {
				t.Errorf("got %q, want %q; the previous shares are kept: %t", m.actions(), tc.wantActions, kept)
			}
		})
	}
}

func TestSetupStopsIfSharesCannotBeStored(t *testing.T) {
	m := newStubMachine(t)
	shares := parseShares(t, strings.Repeat("a1", 32))
	checkErrorText(t, m.setup.StoreShares(t.Context(), shares), "cannot seal")
	m.write(SharesPath+"/obstacle", "")
	checkErrorText(t, m.setup.replaceShares(t.Context(), shares), "auto-unseal.json")
	if got := m.actions(); got != "[share]" {
		t.Errorf("got %q, want only the test of the share", got)
	}
}

func TestLockedSharesStayUnchanged(t *testing.T) {
	m := newStubMachine(t)
	path := m.write(SharesPath, "previous")
	lock := must.Get(m.lock(t.Context()))(t)
	defer lock.Close()
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	checkErrorText(t, m.setup.replaceShares(ctx, Shares{}), "lock the key shares")
	checkErrorText(t, m.deleteShares(ctx), "lock the key shares")
	_, err := m.Unseal(ctx)
	checkErrorText(t, err, "lock the key shares")
	must.Get(os.Stat(path))(t)
}

func TestPreviousSharesAreTriedOnlyAfterWrongOnes(t *testing.T) {
	for _, tc := range []struct {
		restarted, hasPrevious bool
		cause                  error
		want                   string
	}{
		{true, true, errWrongShares, "[start]"},
		{false, true, errWrongShares, ""},
		{true, false, errWrongShares, ""},
		{true, true, errUnverifiedOwner, ""},
	} {
		m := newStubMachine(t)
		m.setup.NeedsRestart = tc.restarted
		if tc.hasPrevious {
			m.write(SharesPath, "previous")
		}
		m.setup.failureHint(t.Context(), tc.cause)
		if got := m.actions(); got != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}

func TestUnsuitableServerGetsNoShares(t *testing.T) {
	for status, want := range map[sealStatus]string{
		{Type: "transit"}:            "",
		{Type: Shamir, Threshold: 1}: "not initialized",
		{Type: Shamir, Initialized: true, Threshold: 1, Storage: "inmem"}: "in memory",
		{Type: Shamir, Initialized: true}:                                 "asks for 0",
		{Type: Shamir, Initialized: true, Threshold: 256}:                 "asks for 256",
	} {
		m := newStubMachine(t)
		m.mu.Lock()
		m.status = status
		m.mu.Unlock()
		_, err := m.Prepare(t.Context())
		checkErrorText(t, err, want)
		_, err = m.setup.file.unsealServer(t.Context())
		checkErrorText(t, err, want)
	}
}

func TestSetupKeepsUnreadableSharesFile(t *testing.T) {
	m := newStubMachine(t)
	_, err := m.findTPMAndUnit(t.Context())
	checkErrorText(t, err, "missing-tpm")
	m.write(filepath.Dir(SharesPath), "not a directory")
	_, err = m.findTPMAndUnit(t.Context())
	checkErrorText(t, err, "read "+SharesPath)
}

func TestSharesFileMustBeCompleteAndProtected(t *testing.T) {
	const complete = `{"version": 1, "address": "a", "name": "n", "shares": [null]`
	m := newStubMachine(t)
	for override, want := range map[string]string{
		`"version": 1`: "", `"version": 2`: "has version 2", `"version": 0`: "incomplete",
		`"address": ""`: "incomplete", `"name": ""`: "incomplete", `"shares": []`: "incomplete",
	} {
		m.write(SharesPath, complete+", "+override+"}")
		_, err := m.readSharesFile()
		checkErrorText(t, err, want)
	}
	must.OK(t, os.Chmod(m.write(SharesPath, complete+"}"), 0o666))
	_, err := m.readSharesFile()
	checkErrorText(t, err, "read "+SharesPath)
}

func TestFindUnitAcceptsOnlyRunningService(t *testing.T) {
	newStubMachine(t)
	for _, tc := range []struct{ unit, loadState, activeState, want string }{
		{defaultOpenBaoUnit, "loaded", "active", ""},
		{defaultOpenBaoUnit, "masked", "active", "is masked"},
		{defaultOpenBaoUnit, "loaded", "inactive", "is not running"},
		{autoUnsealUnit, "loaded", "active", "is not running"},
		{"multi-user.target", "loaded", "active", "is not running"},
	} {
		t.Setenv("LOAD_STATE", tc.loadState)
		t.Setenv("ACTIVE_STATE", tc.activeState)
		_, err := findUnit(t.Context(), tc.unit)
		checkErrorText(t, err, tc.want)
	}
}

func TestUnitChangesRemoveOnlyOwnFiles(t *testing.T) {
	m := newStubMachine(t)
	others := []string{
		m.write(unitDir+"/old.service.wants/other.service", ""),
		m.write(unitDir+"/multi-user.target.wants/"+autoUnsealUnit, ""),
		m.write(unitDir+"/"+autoUnsealUnit+".d/override.conf", ""),
	}
	checkExist := func(want bool, paths ...string) {
		t.Helper()
		for _, path := range paths {
			if _, err := os.Stat(path); (err == nil) != want {
				t.Errorf("%s must exist: %t, got %v", path, want, err)
			}
		}
	}
	temporary := m.write(unitDir+"/"+autoUnsealUnit+".d/.openbao.conf.new-1", "")
	must.OK(t, m.disable(t.Context()))
	checkExist(false, temporary)
	if got := m.actions(); got != "" {
		t.Errorf("nothing is enabled, but got %q", got)
	}

	previous := m.write(unitDir+"/old.service.wants/"+autoUnsealUnit, "")
	current := m.write(unitDir+"/openbao.service.wants/"+autoUnsealUnit, "")
	t.Setenv("FAILING", "add-wants"+defaultOpenBaoUnit)
	checkErrorText(t, m.enable(t.Context(), defaultOpenBaoUnit), "failed")
	checkExist(true, previous)
	t.Setenv("FAILING", "")
	must.OK(t, m.enable(t.Context(), defaultOpenBaoUnit))
	checkExist(false, previous)
	checkExist(true, current)

	must.OK(t, os.Remove(filepath.Join(m.Root, unitDir, dropInPath)))
	must.OK(t, m.disable(t.Context()))
	dropIn := m.write(unitDir+"/"+dropInPath, "")
	must.OK(t, m.disable(t.Context()))
	checkExist(false, current, dropIn)
	checkExist(true, others...)
	if got := m.actions(); strings.Count(got, "[stop]") != 2 {
		t.Errorf("got %q, want the unit stopped twice", got)
	}
}

func TestDisableReportsUnreadableDirectories(t *testing.T) {
	for _, name := range []string{autoUnsealUnit + ".d", "old.service.wants"} {
		m := newStubMachine(t)
		m.write(unitDir+"/openbao.service.wants/"+autoUnsealUnit, "")
		must.OK(t, os.Symlink(name, filepath.Join(m.Root, unitDir, name)))
		if err := m.disable(t.Context()); !errors.Is(err, syscall.ELOOP) || m.actions() != "" {
			t.Errorf("%s: got %v after %q", name, err, m.actions())
		}
	}
}
