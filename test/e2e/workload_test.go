// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"bufio"
	"context"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/svidclient"
	"funlab.casa/omen/internal/testutil/testnet"
)

const (
	meshID      = "spiffe://funlab.casa/mesh"
	meshSocket  = "/run/omen-agent/workload.sock"
	meshProgram = "/usr/bin/workload"
)

// meshTOML configures a certificate with a SPIFFE ID and a sealed key, and serves it to the user
// keylime over the Workload API.
const meshTOML = `
[[certificate]]
name        = "mesh"
profile     = "general"
usage       = "server"
common_name = "mesh.keylime.funlab.casa"
uri         = "spiffe://funlab.casa/mesh"
[certificate.files]
folder = "/etc/mesh/omen"

[workload_api]
certificate = "mesh"
users       = ["keylime"]
`

// addMeshHost adds a host with meshTOML and a Workload API client. The host may request meshID and
// the IDs below it.
func (env *testEnv) addMeshHost(ctx context.Context, t *testing.T) *testHost {
	t.Helper()
	h := env.addHost(ctx, t, "mesh", testnet.Tenant)
	role := env.baoRead(ctx, t, "pki_int/roles/mesh.server")
	role["allowed_uri_sans"] = []string{meshID, meshID + "/*"}
	env.baoWrite(ctx, t, "pki_int/roles/mesh.server", role)
	must.OK(t, h.WriteFile(meshProgram, must.Get(os.ReadFile("/proc/self/exe"))(t), 0o755))
	must.OK(t, h.WriteFile(testnet.AgentConfig, []byte(h.AgentTOML(h.certificates)+meshTOML), 0o644))
	must.Get(h.MustRun(ctx, "install", "-d", "/etc/mesh"))(t)
	return h
}

// workloadCommand returns a command that runs the test's Workload API client on the host as user,
// in the given svidclient mode.
func (h *testHost) workloadCommand(ctx context.Context, user, mode string) *exec.Cmd {
	cmd := h.Command(ctx, "setpriv", "--reuid", user, "--regid", user, "--init-groups", "--no-new-privs", meshProgram)
	cmd.Env = append(cmd.Env, svidclient.ModeEnv+"="+mode, "SPIFFE_ENDPOINT_SOCKET=unix://"+meshSocket)
	return cmd
}

// checkNextSVID checks that the next line of the workload's output describes the installed
// certificate.
func (h *testHost) checkNextSVID(t *testing.T, lines *bufio.Scanner) {
	t.Helper()
	if !lines.Scan() {
		t.Fatalf("the workload exited: %v", lines.Err())
	}
	block, _ := pem.Decode(must.Get(h.ReadFile("/etc/mesh/omen/mesh.crt"))(t))
	leaf := must.Get(x509.ParseCertificate(block.Bytes))(t)
	serial := fmt.Sprintf("%x", leaf.SerialNumber.Bytes())
	if want := fmt.Sprintf("svid %s %s talked to %s", meshID, serial, serial); lines.Text() != want {
		t.Errorf("got %q, want %q", lines.Text(), want)
	}
}

// TestWorkloadAPIServesGoSPIFFEClient checks that an unmodified go-spiffe client, run by an allowed
// user, receives the installed certificate and its bundle and can use them for TLS. After a
// renewal, the client must receive the new certificate.
func TestWorkloadAPIServesGoSPIFFEClient(t *testing.T) {
	t.Parallel()
	ctx, env := sharedEnv(t)
	h := env.addMeshHost(ctx, t)

	d := startDaemon(ctx, t, h.Host)
	waitForLog(ctx, t, h.Host, "msg=renewed host=mesh")
	waitForLog(ctx, t, h.Host, `msg="workload API is listening"`)
	watcher := h.workloadCommand(ctx, "keylime", svidclient.ModeWatch)
	out := must.Get(watcher.StdoutPipe())(t)
	watcher.Stderr = os.Stderr
	must.OK(t, watcher.Start())
	lines := bufio.NewScanner(out)
	h.checkNextSVID(t, lines)
	if r := runAgent(ctx, t, h.Host, "renew", "--certificate", "mesh"); r.Code != 0 {
		t.Fatalf("exit code %d\n%s%s", r.Code, r.Stdout, r.Stderr)
	}
	h.checkNextSVID(t, lines)

	h.checkWorkloadOutput(ctx, t, "openbao", svidclient.ModeFetch, "code PermissionDenied\n")
	h.checkWorkloadOutput(ctx, t, "root", svidclient.ModeFetch, "code PermissionDenied\n")
	h.checkWorkloadOutput(ctx, t, "keylime", svidclient.ModeNoHeader, "code InvalidArgument\n")
	h.checkWorkloadOutput(ctx, t, "keylime", svidclient.ModeBundles, "bundle funlab.casa Book of Omens Root CA\ncode OK\n")
	if code := d.terminate(ctx, t); code != 0 {
		t.Errorf("exit code after SIGTERM = %d, want 0", code)
	}
	if h.Exists(meshSocket) {
		t.Error("the socket was not removed")
	}
	if log := string(must.Get(h.ReadFile(daemonLog))(t)); strings.Contains(log, "PRIVATE KEY") || !strings.Contains(log, "is not listed") {
		t.Errorf("log:\n%s", log)
	}
	must.OK(t, watcher.Cancel())
	_ = watcher.Wait() // fails because Cancel killed the process
}

// checkWorkloadOutput runs a workload until it exits, and checks that its output equals want.
func (h *testHost) checkWorkloadOutput(ctx context.Context, t *testing.T, user, mode, want string) {
	t.Helper()
	out, err := h.workloadCommand(ctx, user, mode).Output()
	if string(out) != want {
		t.Errorf("%s as %s: got %q (%v), want %q", mode, user, out, err, want)
	}
}
