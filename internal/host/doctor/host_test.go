// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/tpmsim"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == serveArg {
		os.Exit(serveTLS(os.Args[2:]))
	}
	code := m.Run()
	if err := sharedServer.close(); err != nil {
		fmt.Fprintln(os.Stderr, "close OpenBao:", err)
		code = max(code, 1)
	}
	os.Exit(code)
}

// tmpfsDir holds the test roots, because fsync is free on a tmpfs.
const tmpfsDir = "/dev/shm"

// testHost is a host for the checks to examine. Its root is a temporary directory. It may have a
// simulated TPM, whose PCRs match the event log of a real machine.
type testHost struct {
	t         *testing.T
	root      string
	sim       *tpmsim.TPM
	ca        *testCA
	openbao   map[string]string // the [openbao] table; values are TOML literals
	tpm       map[string]string
	extraTOML string // additional tables for agent.toml
	certs     map[string]string
	units     []service.State // unit states that the fake systemd returns; nil means no systemd
}

// realEventLogPath is an event log recorded on a machine with Secure Boot.
const realEventLogPath = "../../../attest/eventlog/testdata/logs/ubuntu-2404-amd-sevsnp.bin"

func newHostWithTPM(t *testing.T) *testHost {
	t.Helper()
	testenv.Require(t, testenv.Swtpm())
	return newHostWithSimulator(t, tpmsim.Start(t))
}

func newHostWithSimulator(t *testing.T, sim *tpmsim.TPM) *testHost {
	t.Helper()
	log, err := os.ReadFile(realEventLogPath)
	must.OK(t, err)
	must.OK(t, sim.Replay(log))
	h := newHostWithoutTPM(t)
	h.sim = sim
	h.writeFile("event-log", string(log), 0o600)
	h.tpm = map[string]string{"device": quoted(sim.Device()), "event_log": quoted(h.path("event-log"))}
	return h
}

// newHostWithoutTPM returns a host for checks that do not use the TPM.
func newHostWithoutTPM(t *testing.T) *testHost { return newHostInDir(t, tmpfsDir) }

func newHostInDir(t *testing.T, dir string) *testHost {
	t.Helper()
	testenv.Require(t, testenv.Root())
	root, err := os.MkdirTemp(dir, "omen-doctor-")
	must.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(root) })
	must.OK(t, os.Chmod(root, 0o755))
	h := &testHost{t: t, root: root, ca: newCA(t), tpm: map[string]string{"event_log": `"none"`}, certs: map[string]string{}}
	h.writeFile("etc/passwd", "root:x:0:0:root:/root:/bin/sh\nkeylime:x:4711:4712::/var/lib/keylime:/bin/false\n", 0o644)
	h.writeFile("etc/group", "keylime:x:4712:\ntss:x:4713:keylime,webserver\n", 0o644)
	for _, component := range []string{"verifier", "tenant"} {
		h.writeFile("etc/keylime/"+component+".conf", "["+component+"]\n", 0o644)
	}
	must.OK(t, os.MkdirAll(h.path("var/lib"), 0o755))
	must.OK(t, os.MkdirAll(h.path("run"), 0o755))
	h.writeFile("root.pem", string(h.ca.pem), 0o644)
	h.openbao = map[string]string{"addresses": `["https://127.0.0.1:1"]`, "ca_file": quoted(h.path("root.pem")), "role": `"keylime"`}
	h.setCertificate("tenant", "profile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"\nkey = \"file\"")
	return h
}

// setCertificate sets the body of the [[certificate]] table with the given name.
func (h *testHost) setCertificate(name, text string) { h.certs[name] = text }

func (h *testHost) path(name string) string { return filepath.Join(h.root, name) }

func (h *testHost) writeFile(name, text string, mode os.FileMode) {
	h.t.Helper()
	must.OK(h.t, os.MkdirAll(filepath.Dir(h.path(name)), 0o755))
	must.OK(h.t, os.WriteFile(h.path(name), []byte(text), mode))
	must.OK(h.t, os.Chmod(h.path(name), mode))
}

// writeConfig writes agent.toml and returns its path.
func (h *testHost) writeConfig() string {
	h.t.Helper()
	var text strings.Builder
	for _, table := range []struct {
		name   string
		values map[string]string
	}{{"openbao", h.openbao}, {"tpm", h.tpm}} {
		fmt.Fprintf(&text, "[%s]\n", table.name)
		for _, key := range slices.Sorted(maps.Keys(table.values)) {
			fmt.Fprintf(&text, "%s = %s\n", key, table.values[key])
		}
	}
	fmt.Fprintf(&text, "[pki]\nanchor = %q\n%s", h.path("root.pem"), h.extraTOML)
	for _, name := range slices.Sorted(maps.Keys(h.certs)) {
		fmt.Fprintf(&text, "[[certificate]]\nname = %q\n%s\n", name, h.certs[name])
	}
	h.writeFile("agent.toml", text.String(), 0o644)
	return h.path("agent.toml")
}

func (h *testHost) newDoctor() Doctor {
	return Doctor{
		ConfigPath: h.writeConfig(), Root: h.root, Hint: func(err error) string { return "[remedy of: " + err.Error() + "]" },
		unitStates: func(context.Context, []string) ([]service.State, error) { return h.units, nil },
	}
}

// runCheck runs the named check and its dependencies, and returns only the results of the named
// check.
func (h *testHost) runCheck(name string) []Result {
	h.t.Helper()
	d := h.newDoctor()
	d.Only = []string{name}
	results, err := d.Examine(h.t.Context())
	must.OK(h.t, err)
	all := slices.Clone(results)
	results = slices.DeleteFunc(results, func(r Result) bool { return r.Check != name })
	if len(results) == 0 {
		h.t.Fatalf("%s: no result, of %+v", name, all)
	}
	for _, r := range results {
		if r.Message == "" || (r.Status == Problem || r.Status == Warning) != (r.Hint != "") {
			h.t.Errorf("%s: empty message, or a missing or unexpected hint: %+v", name, r)
		}
	}
	if h.t.Failed() || results[0].Status == NotApplicable {
		h.t.Logf("%+v", all)
	}
	return results
}

// wantOK runs the named check and fails the test unless every result is OK.
func (h *testHost) wantOK(name string) {
	h.t.Helper()
	for _, r := range h.runCheck(name) {
		if r.Status != OK {
			h.t.Errorf("%s: want OK, got %+v", name, r)
		}
	}
}

// wantResult runs the named check and fails the test unless some result has the given status and
// contains wantText.
func (h *testHost) wantResult(name string, status Status, wantText string) {
	h.t.Helper()
	results := h.runCheck(name)
	if !slices.ContainsFunc(results, func(r Result) bool {
		return r.Status == status && strings.Contains(r.Subject+": "+r.Message, wantText)
	}) {
		h.t.Errorf("%s: no %s with %q in %+v", name, status, wantText, results)
	}
}

// checkNoPersistentAK fails the test if the attestation key was made persistent. The simulator
// itself reports leaked objects and sessions when the test ends.
func (h *testHost) checkNoPersistentAK() {
	h.t.Helper()
	if _, err := (tpm2.ReadPublic{ObjectHandle: attest.AKHandle}).Execute(h.sim); err == nil {
		h.t.Error("the attestation key is in the TPM")
	}
}

func quoted(text string) string { return fmt.Sprintf("%q", text) }
