// SPDX-License-Identifier: Apache-2.0

package crash

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/loginkeyfile"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/tpmsim"
)

// This file contains the fixtures for the join and secrets tests: a real OpenBao server, and hosts
// that run the agentonce command against swtpm.

const (
	agentConfigDir = "/srv/omen-agent"
	agentConfig    = agentConfigDir + "/agent.toml"

	// agentSyscalls extends fileSyscalls with system calls whose failure could be mistaken for a missing
	// file.
	agentSyscalls = fileSyscalls + ",newfstatat,getdents64"
)

var buildAgentOnce = sync.OnceValues(func() ([]byte, error) {
	build := exec.Command("go", "build", "-trimpath", "-o", programPath("agentonce"), "./agentonce")
	build.Env = append(os.Environ(), "CGO_ENABLED=0")
	return build.CombinedOutput()
})

// agentFleet is an OpenBao server with the TPM auth method, a PKI mount and a KV mount.
type agentFleet struct {
	*fleettest.Fleet
	url, digest string // arguments of the join command
}

func newAgentFleet(t *testing.T) *agentFleet {
	t.Helper()
	if output, err := buildAgentOnce(); err != nil {
		t.Fatalf("go build: %v\n%s", err, output)
	}
	server, err := fleettest.Start(t.Context())
	must.OK(t, err)
	t.Cleanup(func() { must.OK(t, server.Close()) })
	f := &agentFleet{Fleet: server.NewFleet(t)}
	f.Write("sys/mounts/kv", map[string]any{"type": "kv", "options": map[string]any{"version": "2"}})
	f.Write(fleettest.AuthPath+"/config", map[string]any{
		"virtual_roots": string(tpmsim.TestCA(t).PEM()),
		"audiences":     f.Read(fleettest.AuthPath + "/config")["audiences"],
	})
	f.url = os.Getenv("BAO_ADDR") + "/v1/" + f.Namespace + "/" + fleettest.AuthPath
	f.digest = f.StoreJoinDocument()
	return f
}

// agentHost is an enrolled host. It may request certificates for the profiles "shop" and "wiki",
// and read the secret "app". It also has the profile "blog", whose certificate OpenBao rejects.
type agentHost struct {
	fleet *agentFleet
	name  string
	tpm   *tpmsim.TPM
	root  string // directory that holds the host's /run, /srv and /var/lib

	digest string // digest of the join document to use
}

func (f *agentFleet) newHost(t *testing.T, name string, tpm *tpmsim.TPM) *agentHost {
	t.Helper()
	h := &agentHost{fleet: f, name: name, tpm: tpm, digest: f.digest, root: filepath.Join(tmpfsDir(), "agent-"+name, "host")}
	t.Cleanup(func() { must.OK(t, os.RemoveAll(filepath.Dir(h.root))) })
	for _, dir := range []string{"/run", "/var/lib", agentConfigDir + "/programs"} {
		must.OK(t, os.MkdirAll(h.root+dir, 0o755))
	}
	// Without a key at its second path, agentonce would create one in this machine's /etc.
	must.OK(t, os.MkdirAll(filepath.Dir(h.root+loginkeyfile.FallbackPath), 0o755))
	nstest.Run(t, "openssl", "genpkey", "-algorithm", "ed25519", "-out", h.root+loginkeyfile.FallbackPath)
	for _, name := range []string{"shop", "wiki", "blog"} {
		h.writeFile(t, agentConfigDir+"/programs/"+name+".toml", "[files]\nfolder = \"/srv/"+name+"\"\n[service]\naction = \"none\"\n")
	}

	device, err := config.LoadTPM(h.root + agentConfig)
	must.OK(t, err)
	device.Device = tpm.Device()
	identity, err := agent.Identify(t.Context(), device, attest.Selection{Bank: "sha256", PCRs: []int{7}})
	must.OK(t, err)
	f.Write(fleettest.AuthPath+"/host/"+name, map[string]any{"tpm_ids": string(identity.TPMID), "roles": fleettest.AuthRole})
	paths := []string{"kv/data/hosts/" + name + "/app", "kv/data/shared/app"}
	for _, role := range []string{name + ".shop", name + ".wiki"} {
		f.WritePKIRole(fleettest.PKIPath, role, []string{name + ".example.test"}, nil)
		paths = append(paths, fleettest.PKIPath+"/sign/"+role, fleettest.PKIPath+"/roles/"+role)
	}
	var policy strings.Builder
	for _, allowed := range paths {
		fmt.Fprintf(&policy, "path %q { capabilities = [\"read\", \"update\"] }\n", allowed)
	}
	f.Write("sys/policies/acl/omen-host-"+name, map[string]any{"policy": policy.String()})
	return h
}

func (h *agentHost) writeFile(t *testing.T, name, content string) {
	t.Helper()
	must.OK(t, os.WriteFile(h.root+name, []byte(content), 0o644))
}

// readFiles returns the contents of all regular files under dir, keyed by path relative to dir.
func (h *agentHost) readFiles(dir string) (map[string]string, error) {
	contents := map[string]string{}
	err := filepath.WalkDir(h.root+dir, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return err
		}
		content, err := os.ReadFile(name)
		contents[strings.TrimPrefix(name, h.root+dir+"/")] = string(content)
		return err
	})
	if errors.Is(err, fs.ErrNotExist) {
		return contents, nil
	}
	return contents, err
}

func (h *agentHost) joinArgs(profiles ...string) []string {
	return append([]string{"join", h.fleet.url, h.digest, h.tpm.Device()}, profiles...)
}

// run performs an operation without injecting a fault.
func (h *agentHost) run(args ...string) runResult { return h.runUnder(nil, args) }

func (h *agentHost) runUnder(tracer, args []string) runResult {
	r := runCommand(slices.Concat([]string{"unshare", "--mount"}, tracer, []string{programPath("agentonce"), h.root}, args))
	// Clean up leaked TPM objects. The kernel's resource manager does that for a killed process,
	// but swtpm does not.
	leaked, err := h.tpm.Leaks()
	if err == nil {
		err = h.tpm.Flush(leaked...)
	}
	r.err = errors.Join(r.err, err)
	return r
}

// trace performs an operation under strace, and returns its system calls.
func (h *agentHost) trace(args []string, options ...string) (runResult, []call, error) {
	log := h.root + ".log"
	tracer := append([]string{"strace", "-o", log, "-y", "-xx", "-s", "256", "-e", "trace=" + agentSyscalls}, options...)
	r := h.runUnder(tracer, args)
	data, err := os.ReadFile(log)
	if err != nil {
		return r, nil, errors.Join(err, r.err)
	}
	// strace marks truncated buffers with three dots.
	calls, err := parseStraceLog(strings.ReplaceAll(string(data), `"...`, `"`))
	return r, calls, err
}

// snapshot copies the host's files, and returns a function that restores them.
func (h *agentHost) snapshot(name string) (restore func() error, err error) {
	saved := h.root + "." + name
	replace := func(from, to string) error {
		if err := os.RemoveAll(to); err != nil {
			return err
		}
		return exec.Command("cp", "-a", from, to).Run()
	}
	restore = func() error { return replace(saved, h.root) }
	return restore, replace(h.root, saved)
}

// agentCallPath returns the path of the file that c operates on.
func agentCallPath(c call) string {
	if c.name != "newfstatat" {
		return c.paths()[0]
	}
	if path.IsAbs(c.args[1]) {
		return c.args[1]
	}
	return path.Join(c.args[0], c.args[1])
}

func agentCallIsUnder(c call, dirs ...string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(agentCallPath(c)+"/", dir+"/") })
}

// agentFault is a fault at one system call: either the process is killed before the call, or the
// call fails with EIO.
type agentFault struct {
	call call
	kill bool
}

func (f agentFault) String() string {
	return fmt.Sprintf("%s (%s)", f.straceExpr(), agentCallPath(f.call))
}

func (f agentFault) straceExpr() string {
	if f.kill {
		return fmt.Sprintf("inject=%s:signal=KILL:when=%d", f.call.name, f.call.ordinal)
	}
	return fmt.Sprintf("inject=%s:error=EIO:when=%d", f.call.name, f.call.ordinal)
}

// agentFaultsFor returns an EIO fault for each system call, and a SIGKILL fault for each call that
// changes a file. The other calls need no SIGKILL fault, because it would leave the same files as a
// SIGKILL at the next change.
func agentFaultsFor(calls []call) (faults []agentFault) {
	for _, c := range calls {
		faults = append(faults, agentFault{call: c})
		if c.name != "newfstatat" && c.name != "getdents64" && c.mutates() {
			faults = append(faults, agentFault{call: c, kill: true})
		}
	}
	return faults
}

// agentSweep describes an operation and the calls at which to inject faults into it.
type agentSweep struct {
	args []string
	// focusPaths lists the paths of most interest. Faults are sampled more densely for system calls on
	// these paths than on the host's other files.
	focusPaths []string
	// startAt selects the first system call that gets a fault. If it is nil, no call is skipped.
	startAt func(call) bool
	check   func(runResult) error // called after each fault
}

// sweepFaults runs an operation once for each fault, each time starting from the host's current
// files.
func (h *agentHost) sweepFaults(t *testing.T, s agentSweep) {
	t.Helper()
	restore, err := h.snapshot("start")
	must.OK(t, err)
	baseline, calls, err := h.trace(s.args)
	must.OK(t, err)
	if err := s.check(baseline); err != nil {
		t.Fatalf("without a fault: %v%s", err, baseline.errorSuffix())
	}
	if s.startAt != nil {
		calls = calls[slices.IndexFunc(calls, s.startAt):]
	}
	var inFocus, outOfFocus []call
	for _, c := range calls {
		if agentCallIsUnder(c, s.focusPaths...) {
			inFocus = append(inFocus, c)
		} else if agentCallIsUnder(c, "/run", "/srv", "/var/lib") {
			outOfFocus = append(outOfFocus, c)
		}
	}
	if len(inFocus) < 10 {
		t.Fatalf("strace saw only %d calls below %v", len(inFocus), s.focusPaths)
	}
	faults := append(sample(agentFaultsFor(inFocus), strideKill, 0), sample(agentFaultsFor(outOfFocus), 3*strideError, 0)...)
	hits := 0
	for _, fault := range faults {
		must.OK(t, restore())
		r, calls, err := h.trace(s.args, "-e", fault.straceExpr())
		must.OK(t, err)
		// Writes to sockets and to the Go runtime's eventfd depend on timing, so the fault may hit
		// a different call than planned.
		if !slices.ContainsFunc(calls, fault.didHit) {
			continue
		}
		hits++
		if err := s.check(r); err != nil {
			t.Errorf("%v: %v%s", fault, err, r.errorSuffix())
		}
	}
	if hits < len(faults)*4/5 {
		t.Errorf("only %d of %d faults hit a file of the host", hits, len(faults))
	}
	t.Logf("injected %d of %d faults", hits, len(faults))
}

// didHit reports whether the fault was injected into c, and c operates on one of the host's files.
func (f agentFault) didHit(c call) bool {
	return c.name == f.call.name && c.ordinal == f.call.ordinal && agentCallIsUnder(c, "/run", "/srv", "/var/lib")
}
