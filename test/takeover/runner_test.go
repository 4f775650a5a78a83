// SPDX-License-Identifier: Apache-2.0

package takeover_test

import (
	"bytes"
	"context"
	_ "embed"
	"fmt"
	"os/exec"
	"strings"
	"testing"
)

// A testHost is a host that has omen-agent and the servers installed.
type testHost struct {
	command    func(ctx context.Context, args ...string) *exec.Cmd
	baseConfig string // tables of agent.toml that configure OpenBao, the TPM and the PKI
	hasSystemd bool
}

// A runner runs one scenario on a testHost.
type runner struct {
	*testHost
	*testing.T
	ctx             context.Context
	lastRenewOutput string
}

//go:embed testdata/server.py
var serverSource string

//go:embed testdata/files.py
var filesSource string

const (
	serverScript = "/usr/local/lib/takeover/server.py"
	filesScript  = "/usr/local/lib/takeover/files.py"
)

// run runs a command as root, and returns its combined output and exit code.
func (r *runner) run(args ...string) (string, int) {
	r.Helper()
	return r.runWithInput("", args...)
}

func (r *runner) runWithInput(input string, args ...string) (string, int) {
	r.Helper()
	var output bytes.Buffer
	cmd := r.command(r.ctx, args...)
	cmd.Stdin = strings.NewReader(input)
	cmd.Stdout = &output
	cmd.Stderr = &output
	err := cmd.Run()
	if cmd.ProcessState == nil || r.ctx.Err() != nil {
		r.Fatalf("%v: %v, %v\n%s", args, err, r.ctx.Err(), &output)
	}
	return output.String(), cmd.ProcessState.ExitCode()
}

// mustShell runs a shell script and returns its output. It fails the test if the script fails.
func (r *runner) mustShell(script string, args ...string) string {
	r.Helper()
	output, code := r.run(append([]string{"sh", "-euc", script, "sh"}, args...)...)
	if code != 0 {
		r.Fatalf("%s %q exited with %d:\n%s", script, args, code, output)
	}
	return output
}

func (r *runner) writeFile(path, text, mode string) {
	r.Helper()
	if output, code := r.runWithInput(text, "sh", "-euc", `mkdir -p "${1%/*}" && cat >"$1" && chmod "$2" "$1"`, "sh", path, mode); code != 0 {
		r.Fatalf("write %s: %s", path, output)
	}
}

// installHelpers installs the scripts and the second user account that all scenarios use.
func (r *runner) installHelpers() {
	r.Helper()
	r.writeFile(serverScript, serverSource, "0755")
	r.writeFile(filesScript, filesSource, "0755")
	r.mustShell("getent passwd second >/dev/null || useradd --system second")
}

// pidFile returns the path of the server's PID file, which is used only on hosts without systemd.
func (r *runner) pidFile(d deployment) string { return "/run/" + d.name() + ".pid" }

// installServer writes the server's configuration and start script, and its unit if the host has
// systemd.
func (r *runner) installServer(d deployment) {
	r.Helper()
	spec := d.spec()
	r.writeFile(d.configFile(), spec.config, "0644")
	r.mustShell(spec.setupScript)
	if r.hasSystemd {
		user := ""
		if d.runsAs == "user" {
			user = "User=" + spec.account + "\n"
		}
		r.writeFile("/etc/systemd/system/"+d.name()+".service", fmt.Sprintf("[Service]\nExecStart=%s\nExecReload=/bin/kill -%s $MAINPID\n%s",
			quoteArgs(spec.command), spec.reloadSignal, user), "0644")
		r.mustShell("systemctl daemon-reload")
		r.writeFile(d.startScript(), "#!/bin/sh\nexec systemctl restart "+d.name()+"\n", "0755")
		return
	}
	setpriv := ""
	if d.runsAs == "user" {
		setpriv = fmt.Sprintf("setpriv --reuid=%s --regid=%s --init-groups ", spec.account, spec.account)
	}
	r.writeFile(d.startScript(), fmt.Sprintf(`#!/bin/sh
if pid=$(cat %[1]s 2>/dev/null) && kill "$pid" 2>/dev/null; then
	while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
fi
setsid %[2]s%[3]s >>%[4]s/log 2>&1 </dev/null &
echo $! >%[1]s
`, r.pidFile(d), setpriv, quoteArgs(spec.command), d.homeDir), "0755")
}

func quoteArgs(cmd []string) string {
	var quoted []string
	for _, arg := range cmd {
		quoted = append(quoted, `"`+arg+`"`)
	}
	return strings.Join(quoted, " ")
}

// isRunning reports whether the server's process is running.
func (r *runner) isRunning(d deployment) bool {
	r.Helper()
	if r.hasSystemd {
		_, code := r.run("systemctl", "is-active", "--quiet", d.name())
		return code == 0
	}
	_, code := r.run("sh", "-c", "kill -0 $(cat "+r.pidFile(d)+") 2>/dev/null")
	return code == 0
}

// serviceConfig returns the body of the [certificate.service] table, which configures how the agent
// reloads and probes the server.
func (r *runner) serviceConfig(d deployment) string {
	spec := d.spec()
	probe := fmt.Sprintf("probe = \"%s%s\"\n", spec.probeScheme, d.address())
	switch {
	case d.reloadMethod == "watches":
		return probe
	case d.reloadMethod == "script":
		return probe + fmt.Sprintf("reload = [%q]\n", d.startScript())
	case r.hasSystemd:
		return probe + fmt.Sprintf("unit = %q\naction = %q\n", d.name()+".service", d.reloadMethod)
	case d.reloadMethod == "reload":
		return probe + fmt.Sprintf("signal = %q\npid_file = %q\nprogram = %q\n", spec.reloadSignal, r.pidFile(d), spec.program)
	}
	user := ""
	if d.runsAs == "user" {
		user = fmt.Sprintf("user = %q\n", spec.account)
	}
	return probe + fmt.Sprintf("start = [%s]\npid_file = %q\nlog = %q\n%s", strings.ReplaceAll(quoteArgs(spec.command), `" "`, `", "`), r.pidFile(d), d.homeDir+"/log", user)
}
