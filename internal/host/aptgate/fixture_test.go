// SPDX-License-Identifier: Apache-2.0

package aptgate

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/dpkg"
	"funlab.casa/omen/internal/host/programfiles"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/testutil/dpkgtest"
	"funlab.casa/omen/internal/testutil/must"
)

// TestMain lets the hooks of apt and dpkg run the test binary in place of omen-agent.
func TestMain(m *testing.M) {
	if len(os.Args) < 3 || os.Args[1] != "allow-packages" {
		os.Exit(m.Run())
	}
	if err := forwardHook(os.Args[2:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// forwardHook finds the package files, and leaves the decision to the gate in the test's process.
func forwardHook(args []string) (err error) {
	var paths []string
	switch args[0] {
	case "--apt":
		input, _ := io.ReadAll(os.Stdin)
		paths = strings.Fields(string(input))
	case "--dpkg":
		pid, _ := strconv.Atoi(args[1])
		if paths, err = (dpkg.System{Root: os.Getenv("TEST_ROOT")}).Incoming(pid, os.Getenv); err != nil {
			return err
		}
	}
	for i := range paths {
		paths[i], _ = filepath.Abs(paths[i])
	}
	conn, err := net.Dial("unix", os.Getenv("TEST_SOCKET"))
	if err != nil {
		return err
	}
	json.NewEncoder(conn).Encode(append(args[:1], paths...))
	if reply, _ := io.ReadAll(conn); string(reply) != "<nil>" {
		return fmt.Errorf("%s", reply)
	}
	return nil
}

// fakeServer stands for OpenBao and the controller. The controller answers between two reads.
type fakeServer struct {
	status   keylimestate.PackageStatus
	stage    keylimestate.Stage
	refuse   func(packagelist.List, packagelist.Package) keylimestate.RefusalReason // may be nil
	isSilent bool                                                                   // whether the controller is down
	unlisted string                                                                 // a stray program that the additions lack
	format   int                                                                    // of the lists that the controller reads
	err      error
	before   func() // runs before each request; may be nil

	requests, writes int
}

func (s *fakeServer) list() packagelist.List {
	list, err := packagelist.Parse(s.status.List)
	if err != nil {
		return packagelist.List{}
	}
	return *list
}

func (s *fakeServer) begin() error {
	s.requests++
	if s.before != nil {
		s.before()
	}
	return s.err
}

func (s *fakeServer) Read(context.Context, bao.PackageScope) (*keylimestate.PackageStatus, error) {
	if err := s.begin(); err != nil {
		return nil, err
	}
	if !s.isSilent && s.status.Digest != "" {
		s.answer()
	}
	return new(s.status), nil
}

func (s *fakeServer) answer() {
	list := s.list()
	answer := keylimestate.Programs{Stage: s.stage, List: s.status.Digest, Additions: packagelist.Digest(s.unlisted), ListFormat: s.format}
	if slices.Contains(list.Strays, s.unlisted) {
		answer.Stage = keylimestate.StageUnlisted
	}
	var packages []packagelist.Package
	for _, f := range list.Incoming {
		packages = append(packages, f.Package)
	}
	for _, p := range slices.Concat(packages, list.Installed) {
		if s.refuse != nil && s.refuse(list, p) != "" {
			answer.Refused = append(answer.Refused, keylimestate.Refusal{Package: p, Reason: s.refuse(list, p)})
		}
	}
	s.status.Answer = answer.Bounded()
}

func (s *fakeServer) Write(_ context.Context, text string) (*keylimestate.PackageStatus, error) {
	if err := s.begin(); err != nil {
		return nil, err
	}
	s.writes++
	s.status.List = text
	s.status.Digest = packagelist.Digest(text)
	return new(s.status), nil
}

func (*fakeServer) Forget() {}

func (s *fakeServer) refuseUnknown(prefix string) {
	s.refuse = func(_ packagelist.List, p packagelist.Package) keylimestate.RefusalReason {
		if strings.HasPrefix(p.Name, prefix) {
			return keylimestate.RefusedUnknown
		}
		return ""
	}
}

// A testHost has the real apt and dpkg with the shipped hooks, and a daemon's loop that the test steps.
type testHost struct {
	*dpkgtest.Root
	t      *testing.T
	server *fakeServer
	gate   *Gate
	loop   *Loop
	limits timeouts
	log    strings.Builder
	offset time.Duration // of the loop's clock

	mu sync.Mutex // held while the hook runs, and by the test except while apt or dpkg runs
}

// newHost returns a host whose first list the controller has answered with stage.
func newHost(t *testing.T, stage keylimestate.Stage) *testHost {
	t.Helper()
	h := &testHost{Root: dpkgtest.NewRoot(t, t.TempDir()), t: t, server: &fakeServer{stage: stage, format: packagelist.Format}}
	h.limits = timeouts{answer: time.Minute, otherFiles: time.Minute, outage: 10 * time.Millisecond, unchecked: time.Minute, poll: time.Millisecond}
	h.gate = &Gate{System: dpkg.System{Root: h.Dir}, Server: h.server, Log: slog.New(slog.NewTextHandler(&h.log, nil))}
	h.mu.Lock()
	h.installHooks()
	h.restartDaemon()
	h.after(checkInterval)
	h.server.requests = 0
	h.server.writes = 0
	return h
}

func (h *testHost) installHooks() {
	toTest := strings.NewReplacer("/usr/bin/omen-agent", must.Get(os.Executable())(h.t))
	h.Write(programfiles.AptHookFile, toTest.Replace(programfiles.AptHook), 0o644)
	must.OK(h.t, os.WriteFile(h.Home+"/.dpkg.cfg", []byte(toTest.Replace(programfiles.DpkgHook)), 0o644))
	listener := must.Get(net.Listen("unix", ""))(h.t) // the kernel chooses an abstract name
	h.t.Cleanup(func() { listener.Close() })
	h.Env = append(h.Env, "TEST_ROOT="+h.Dir, "TEST_SOCKET="+listener.Addr().String(), "GORACE=atexit_sleep_ms=0")
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			var args []string
			json.NewDecoder(conn).Decode(&args)
			h.mu.Lock()
			if args[0] == "--diversions" {
				fmt.Fprint(conn, h.gate.allowDiversions(h.t.Context(), h.limits))
			} else {
				fmt.Fprint(conn, h.allow(args[1:]...))
			}
			h.mu.Unlock()
			conn.Close()
		}
	}()
}

func (h *testHost) allow(paths ...string) error { return h.gate.allow(h.t.Context(), paths, h.limits) }

// try runs apt-get or dpkg in dir, and returns its output if it fails.
func (h *testHost) try(dir, program string, args ...string) (failure string) {
	cmd := h.Command(program, args...)
	cmd.Dir = dir
	h.mu.Unlock()
	defer h.mu.Lock()
	if output, err := cmd.CombinedOutput(); err != nil {
		return fmt.Sprintf("%v: %s", err, output)
	}
	return ""
}

func (h *testHost) run(program string, args ...string) {
	h.t.Helper()
	if failure := h.try("", program, args...); failure != "" {
		h.t.Fatalf("%s %v: %s", program, args, failure)
	}
}

// installUnasked installs packages with the override.
func (h *testHost) installUnasked(files ...string) {
	h.t.Helper()
	env := h.Env
	h.Env = append(slices.Clone(env), "OMEN_ALLOW_PACKAGES=1")
	h.run("dpkg", append([]string{"-i"}, files...)...)
	h.Env = env
}

func (h *testHost) restartDaemon() {
	h.loop = NewLoop()
	h.loop.apply(News{Gate: h.gate})
	h.after(0)
}

// after advances the loop's clock, and lets the loop take one step.
func (h *testHost) after(d time.Duration) {
	h.offset += d
	h.loop.step(h.t.Context(), time.Now().Add(h.offset))
}

func (h *testHost) wantWrites(want int) {
	h.t.Helper()
	if h.server.writes != want {
		h.t.Fatalf("the list was written %d times, want %d; it is\n%s\n%s", h.server.writes, want, h.server.status.List, &h.log)
	}
}

func (h *testHost) alarm() string { return LastRefusal(h.Dir, time.Now()) }

func wantContains(t *testing.T, got any, want string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), want) {
		t.Fatalf("got %v, want %q", got, want)
	}
}
