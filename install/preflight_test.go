// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/install/record"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/util/errhint"
)

// pid returns the contents of a service's PID file.
func (h *testHost) pid(program string) string {
	h.t.Helper()
	return strings.TrimSpace(h.read("run/" + program + ".pid"))
}

// preflightFailures lists conditions under which a service could not restart or could not read its
// files.
var preflightFailures = map[string]struct {
	mutate, undo func(h *testHost)
	wantErr      error
	wantText     string
}{
	"inaccessible parent directory": {
		func(h *testHost) { must.OK(h.t, os.Chmod(h.path("etc/ssl"), 0o700)) },
		func(h *testHost) { must.OK(h.t, os.Chmod(h.path("etc/ssl"), 0o755)) },
		ErrUnreadable, "/etc/keylime/certs/registrar.key as user keylime: permission denied",
	},
	"a program for root only": {
		func(h *testHost) { must.OK(h.t, os.Chmod(h.path("opt"), 0o700)) },
		func(h *testHost) { must.OK(h.t, os.Chmod(h.path("opt"), 0o755)) },
		service.ErrCannotStart, "keylime_registrar as user keylime: permission denied",
	},
	"log is a symlink": {
		func(h *testHost) {
			must.OK(h.t, os.Rename(h.path("var/log/keylime_verifier.log"), h.path("var/log/old")))
			must.OK(h.t, os.Symlink("old", h.path("var/log/keylime_verifier.log")))
		},
		func(h *testHost) {
			must.OK(h.t, os.Rename(h.path("var/log/old"), h.path("var/log/keylime_verifier.log")))
		},
		service.ErrCannotStart, "not a regular file with one link",
	},
}

// If one service could not be started again, the installation must not stop any service.
func TestPreflightFailureLeavesServicesRunning(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	items := func() []Item {
		return []Item{h.item("registrar", keylime.Registrar), h.item("verifier", keylime.Verifier), h.item("verifier-client", keylime.VerifierClient)}
	}
	must.OK(t, h.renew(items()...))
	for name, tc := range preflightFailures {
		t.Run(name, func(t *testing.T) {
			h.t = t
			verifier, registrar, serial := h.pid("keylime_verifier"), h.pid("keylime_registrar"), h.installedSerial("verifier")
			tc.mutate(h)
			err := h.renew(items()...)
			tc.undo(h)
			if !errors.Is(err, tc.wantErr) || !strings.Contains(err.Error(), tc.wantText) {
				t.Errorf("got %v", err)
			}
			t.Logf("%v; hint %q", err, errhint.Of(err))
			if h.pid("keylime_verifier") != verifier || h.pid("keylime_registrar") != registrar {
				t.Error("a service was restarted")
			}
			if h.installedSerial("verifier") != serial || h.servedSerial(keylime.Verifier) != serial {
				t.Error("the old certificate is not what is installed and served")
			}
			must.OK(t, h.renew(items()...)) // succeeds once the condition is fixed
		})
	}
}

// A service must not be restarted with a file that was modified after the switch.
func TestPreflightDetectsFileModifiedAfterSwitch(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.item("registrar", keylime.Registrar)))
	before := h.pid("keylime_registrar")
	other, _ := h.ca.Issue(t, testca.LeafOptions{Name: "other.keylime.test", Usages: testca.ServerUsage()})
	d := deliverWith(t.Context(), h.order(h.item("registrar", keylime.Registrar)), Switched, func() {
		must.OK(t, os.WriteFile(h.path(keylimeLiveDir+"/registrar.crt"), other, 0o644))
	})
	if d.Err == nil || d.Stage != Restarting || !d.RolledBack {
		t.Errorf("got %+v, want a failed reload and a rollback", d)
	}
	if h.pid("keylime_registrar") != before {
		t.Error("the registrar was restarted")
	}
}

// A Keylime agent listens only after it has registered. It must not be stopped while its registrar
// is unreachable, and the installation must wait for a registrar that is restarting.
func TestAgentWaitsForItsRegistrar(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	before := h.pid("keylime_agent")
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	address := listener.Addr().String()
	must.OK(t, listener.Close())
	_, port, err := net.SplitHostPort(address)
	must.OK(t, err)
	h.write("etc/keylime/agent.conf", "[agent]\nregistrar_ip = \"127.0.0.1\"\nregistrar_port = "+port+"\n", 0o440)

	hs := newHostState(h.installer)
	defer hs.close()
	must.OK(t, hs.prepare(t.Context(), []Item{h.agentItem("0.2.9")}))
	shortCtx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	_, err = planChange(shortCtx, hs, false, nil) // planning fails before anything changes
	if err == nil || !strings.Contains(err.Error(), "registrar does not respond") || h.pid("keylime_agent") != before {
		t.Fatalf("got %v", err)
	}

	// With a registrar on this host, the loopback address is no mistake.
	registrar, _ := keylime.Find(keylime.Registrar)
	agentOnly := hs.members
	hs.members = append(hs.members, &member{profile: registrar})
	if hint := errhint.Of(awaitRegistrar(shortCtx, hs, new(change), hs.services[0])); !strings.Contains(hint, `run "omen apply" without a host's name`) {
		t.Errorf("got the hint %q", hint)
	}
	hs.members = agentOnly

	timer := time.AfterFunc(300*time.Millisecond, func() {
		if listener, err = net.Listen("tcp", address); err == nil {
			t.Cleanup(func() { listener.Close() })
		}
	})
	defer timer.Stop()
	must.OK(t, h.renew(h.agentItem("0.2.9")))
	if h.pid("keylime_agent") == before {
		t.Error("the agent was not restarted")
	}
}

// TestStoppedAgentGetsFilesWithoutRegistrar checks that an agent that is not running, for example
// at boot, gets its files even though the registrar is unreachable.
func TestStoppedAgentGetsFilesWithoutRegistrar(t *testing.T) {
	h := newTestHost(t)
	h.write("etc/keylime/agent.conf", "[agent]\nregistrar_ip = \"127.0.0.1\"\nregistrar_port = 1\n", 0o440)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// The delivery is canceled after the switch, because it would then wait for the registrar.
	if d := deliverWith(ctx, h.order(h.agentItem("0.2.9")), Switched, cancel); d.Stage != Restarting || !d.RolledBack {
		t.Errorf("got %+v, want installed files and a rollback", d)
	}
}

// renewRegistrarOnly renews the registrar's certificate and carries over the verifier's
// certificates.
func (h *testHost) renewRegistrarOnly() error {
	h.t.Helper()
	return h.renew(h.item("registrar", keylime.Registrar), h.carriedOverItem("verifier", keylime.Verifier), h.carriedOverItem("verifier-client", keylime.VerifierClient))
}

func (h *testHost) carriedOverItem(name, profile string) Item {
	h.t.Helper()
	item := h.item(name, profile)
	item.Chain, item.Key = nil, nil
	return item
}

// A service that has outdated certificates in memory must be restarted before they expire. The next
// renewal of any certificate in the certificate set must therefore restart it. A service that is up
// to date must not be restarted.
func TestStaleServiceRestartsOnNextRenewal(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	all := func() []Item {
		return []Item{h.item("registrar", keylime.Registrar), h.item("verifier", keylime.Verifier), h.item("verifier-client", keylime.VerifierClient)}
	}
	must.OK(t, h.renew(all()...))
	before := h.pid("keylime_verifier")
	for round := range 4 { // renew more often than the number of generations kept
		must.OK(t, h.renewRegistrarOnly())
		if h.pid("keylime_verifier") != before {
			t.Fatalf("round %d: the verifier was restarted", round)
		}
	}

	// Simulate a crash between the switch and the restart, after which the journal is lost.
	h.installAndCrash(all()...)
	must.OK(t, os.Remove(filepath.Join(h.path("var/lib/omen-agent/keylime"), record.JournalName)))
	results, err := h.installer.ProbeServices(t.Context(), all())
	if err != nil || !slices.Equal(results.Stale, []string{"registrar", "verifier", "verifier-client"}) {
		t.Fatalf("behind: %v, %v", results.Stale, err)
	}
	must.OK(t, h.renewRegistrarOnly())
	if h.pid("keylime_verifier") == before || h.servedSerial(keylime.Verifier) != h.installedSerial("verifier") {
		t.Error("the stale verifier was not restarted")
	}
	before = h.pid("keylime_verifier")
	must.OK(t, h.renewRegistrarOnly())
	if results, err = h.installer.ProbeServices(t.Context(), all()); err != nil || len(results.Stale) != 0 || h.pid("keylime_verifier") != before {
		t.Errorf("behind: %v, %v", results.Stale, err)
	}
}

func TestStalenessRequiresRunningService(t *testing.T) {
	h := newTestHost(t)
	items := []Item{h.item("registrar", keylime.Registrar)}
	if results, err := h.installer.ProbeServices(t.Context(), items); len(results.Stale) != 0 || err != nil {
		t.Errorf("%v, %v", results.Stale, err)
	}
	must.OK(t, h.renew(items...))
	pid, err := strconv.Atoi(h.pid("keylime_registrar"))
	must.OK(t, err)
	process, err := os.FindProcess(pid)
	must.OK(t, err)
	must.OK(t, process.Kill())
	if results, err := h.installer.ProbeServices(t.Context(), items); len(results.Stale) != 0 || err != nil {
		t.Errorf("%v, %v", results.Stale, err)
	}
}
