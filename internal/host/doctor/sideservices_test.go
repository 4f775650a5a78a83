// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
)

// startFakeExporter starts a shell whose command line looks like that of node_exporter. If args
// includes "in a container", the shell gets its own PID namespace.
func startFakeExporter(t *testing.T, name string, args ...string) (stop func()) {
	t.Helper()
	command := exec.Command("/bin/sh")
	command.Args = append([]string{name, "-c", "echo ready; read word", "sh"}, args...)
	if slices.Contains(args, "in a container") {
		command.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWPID}
	}
	in, err := command.StdinPipe()
	must.OK(t, err)
	out, err := command.StdoutPipe()
	must.OK(t, err)
	must.OK(t, command.Start())
	_, err = out.Read(make([]byte, 1))
	must.OK(t, err)
	stopped := false
	stop = func() {
		if !stopped {
			stopped = true
			must.OK(t, in.Close())
			must.OK(t, ignoreExitError(command.Wait()))
		}
	}
	t.Cleanup(stop)
	return stop
}

var sideServiceCheckTests = map[string]func(*testing.T){
	"metrics-listen": testMetricsFailuresAreAlarms,
	"metrics-textfile": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult("metrics-textfile", NotApplicable, "textfile is not set")
		dir := h.path("metrics")
		h.extraTOML = "[metrics]\ntextfile = \"/metrics/omen.prom\"\n"
		h.wantResult("metrics-textfile", Warning, "the directory does not exist")
		must.OK(t, os.Mkdir(h.path("elsewhere"), 0o755))
		must.OK(t, os.Symlink(h.path("elsewhere"), dir))
		h.wantResult("metrics-textfile", Warning, "does not follow the symlink")
		must.OK(t, os.Remove(dir))
		must.OK(t, os.Mkdir(dir, 0o755))
		h.wantOK("metrics-textfile")
		h.units = healthyUnits()
		h.wantResult("metrics-textfile", Warning, "the file does not exist, although omen-agent.service is running")
		h.writeFile("metrics/omen.prom", "omen_build_info 1\n", 0o644)
		h.wantOK("metrics-textfile")

		stop := startFakeExporter(t, "/usr/bin/node_exporter", "--collector.textfile.directory=/other")
		h.wantResult("metrics-textfile", Warning, "reads only /other")
		stop()
		stop = startFakeExporter(t, "/usr/bin/node_exporter")
		h.wantResult("metrics-textfile", Warning, "has no textfile directory")
		stop()
		stop = startFakeExporter(t, "/usr/bin/node_exporter", "in a container")
		h.wantOK("metrics-textfile")
		stop()
		stop = startFakeExporter(t, "prometheus-node-exporter", "--collector.textfile.directory", dir)
		h.wantOK("metrics-textfile")
		stop()

		old := time.Now().Add(-time.Hour)
		must.OK(t, os.Chtimes(h.path("metrics/omen.prom"), old, old))
		h.wantResult("metrics-textfile", Warning, "last written at")
	},
	"sinks": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult("sinks", NotApplicable, "no [[sink]]")
		configureSink := func(file, owner string) {
			h.extraTOML = fmt.Sprintf("[[sink]]\nrole = \"token\"\nfile = %q\nowner = %q\n", file, owner)
		}
		const file = "/run/omen-agent/bao.token"
		writeState := func(text string) {
			h.writeFile("var/lib/omen-agent/state/sinks.json", fmt.Sprintf(`{%q: {"role": "token", "file": %q, %s}}`, file, file, text), 0o600)
		}
		later := time.Now().Add(time.Hour).Format(time.RFC3339)
		earlier := time.Now().Add(-time.Hour).Format(time.RFC3339)
		configureSink(file, "keylime")
		h.wantResult("sinks", Warning, "no token was written yet")
		writeState(`"until": "` + later + `"`)
		h.wantResult("sinks", Problem, "the token file for role token was removed")
		must.OK(t, os.MkdirAll(h.path("run/omen-agent"), 0o711))
		h.writeFile(file, "hvb.SECRET\n", 0o600)
		h.wantOK("sinks")
		writeState(`"until": "` + earlier + `"`)
		h.wantResult("sinks", Problem, "and was not replaced")
		writeState(`"until": "` + later + `", "failure": {"step": "login", "message": "refused: role"}`)
		h.wantResult("sinks", Warning, "the last attempt failed: refused: role")
		writeState(`"until": "` + earlier + `", "failure": {"step": "login", "message": "refused: role"}`)
		h.wantResult("sinks", Problem, "no valid token, and the last attempt failed: refused: role")
		must.OK(t, os.Chmod(h.path("run/omen-agent"), 0o700))
		h.wantResult("sinks", Warning, "cannot enter the directory")
		must.OK(t, os.Chmod(h.path("run/omen-agent"), 0o777))
		h.wantResult("sinks", Problem, "can be written by other users")
		must.OK(t, os.Chmod(h.path("run/omen-agent"), 0o711))
		configureSink(file, "nobody-here")
		h.wantResult("sinks", Problem, "the file's owner: unknown user")
		configureSink("/run/a/b/bao.token", "")
		h.wantResult("sinks", Problem, "no such file")

		diskHost := newHostInDir(t, "/var/tmp")
		diskHost.extraTOML = "[[sink]]\nrole = \"token\"\nfile = \"/run/bao.token\"\n"
		diskHost.wantResult("sinks", Problem, "not on a tmpfs")
	},
	"secrets": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult("secrets", NotApplicable, "no [[secret]]")
		const table = "[[secret]]\nname = \"wifi\"\n"
		writeState := func(text string) {
			h.writeFile("var/lib/omen-agent/state/status.json", `{"secrets": {"wifi": {`+text+`}}}`, 0o600)
		}
		h.extraTOML = table
		h.wantResult("secrets", Warning, "not fetched yet")
		writeState(`"missing": "no value in OpenBao"`)
		h.wantResult("secrets", Warning, "no value in OpenBao")
		writeState(`"missing": "OpenBao refused this host: host-disabled", "refused": true`)
		h.wantResult("secrets", Problem, "host-disabled")
		writeState("")
		h.writeFile("var/lib/omen-agent/state/secrets/wifi", "{}", 0o600)
		h.wantResult("secrets", Problem, "not unsealed since boot")
		h.writeFile("run/omen-agent/secrets/wifi/psk", "SECRET", 0o600)
		h.wantOK("secrets")
		h.extraTOML = table + "service.unit = \"wifi.service\"\n"
		h.units = []service.State{{Name: "wifi.service", Active: "activating", Sub: "auto-restart", Result: "exit-code"}}
		h.wantResult("secrets", Problem, "keeps exiting and restarting")
		h.extraTOML = table
		writeState(`"away": true, "failure": {"message": "sealed"}`)
		h.wantResult("secrets", Warning, "sealed")
		writeState(`"service_failure": {"message": "job failed"}`)
		h.wantResult("secrets", Problem, "job failed")
		h.extraTOML = table + "owner = \"nobody-here\"\n"
		h.wantResult("secrets", Problem, "the secret's owner: unknown user")

		diskHost := newHostInDir(t, "/var/tmp")
		diskHost.extraTOML = table
		diskHost.wantResult("secrets", Problem, "not on a tmpfs")
	},
	"workload-api": func(t *testing.T) {
		h := newWebHostWithCert(t, func(c *x509.Certificate) { c.URIs = []*url.URL{{Scheme: "spiffe", Host: "keylime.test", Path: "/web"}} })
		h.wantResult("workload-api", NotApplicable, "no [workload_api]")
		h.certs["web"] = "uri = \"spiffe://keylime.test/web\"\n" + h.certs["web"]
		configureAPI := func(users string) {
			h.extraTOML = "[workload_api]\ncertificate = \"web\"\nusers = [" + users + "]\nsocket = \"/run/w.sock\"\n"
		}
		configureAPI(`"keylime", 0`)
		h.wantResult("workload-api", Problem, "nothing is listening on the socket: connect: no such file")
		listener, err := net.Listen("unix", h.path("run/w.sock"))
		must.OK(t, err)
		defer listener.Close()
		h.wantOK("workload-api")
		configureAPI(`"keylime", "ghost"`)
		h.wantResult("workload-api", Warning, "ghost: there is no such user")
		must.OK(t, os.Chmod(h.path("run"), 0o700))
		h.wantResult("workload-api", Warning, "cannot enter the directory")
		must.OK(t, os.Chmod(h.path("run"), 0o777))
		h.wantResult("workload-api", Problem, "can be written by other users")
		must.OK(t, os.Chmod(h.path("run"), 0o755))
		must.OK(t, os.Remove(h.path("var/lib/omen-agent/web/current/web.crt")))
		h.wantResult("workload-api", Problem, "web: cannot provide the certificate")
	},
}

func TestTextfileDirs(t *testing.T) {
	for _, tc := range []struct {
		args, want []string
	}{
		{[]string{"/usr/bin/node_exporter"}, nil},
		{[]string{"/usr/bin/prometheus-node-exporter", "--web.listen-address=:9100"}, []string{debianTextfileDir}},
		{[]string{"/usr/bin/prometheus-node-exporter", "--no-collector.textfile"}, nil},
		{[]string{"node_exporter", "-collector.textfile.directory=/a/"}, []string{"/a"}},
		{[]string{"node_exporter", "--collector.textfile.directory", "/a", "--collector.textfile.directory=/b"}, []string{"/a", "/b"}},
		{[]string{"node_exporter", "--collector.textfile.directory"}, nil},
	} {
		if got := textfileDirs(tc.args); !slices.Equal(got, tc.want) {
			t.Errorf("%v: %v", tc.args, got)
		}
	}
}

// FuzzTextfileDirs checks that textfileDirs terminates and returns no spurious directories. Its
// input is untrusted, because any local user can start a process with an arbitrary command line.
func FuzzTextfileDirs(f *testing.F) {
	f.Add("node_exporter\x00--collector.textfile.directory=/a\x00-collector.textfile.directory")
	f.Add("prometheus-node-exporter\x00--no-collector.textfile")
	f.Fuzz(func(t *testing.T, cmdline string) {
		args := strings.Split(cmdline, "\x00")
		for _, dir := range textfileDirs(args) {
			if dir == "" || dir != debianTextfileDir && len(args) < 2 {
				t.Errorf("%q: %q", cmdline, dir)
			}
		}
	})
}

// A node_exporter that runs as an unprivileged user cannot read metrics in a directory with mode
// 0700.
func TestReadAsExporterRespectsDirPermissions(t *testing.T) {
	h := newHostWithoutTPM(t)
	h.writeFile("metrics/omen.prom", "omen_build_info 1\n", 0o644)
	must.OK(t, os.Chmod(filepath.Dir(h.path("metrics/omen.prom")), 0o700))
	d := h.newDoctor()
	env := d.newCheckEnv()
	defer env.close()
	for _, tc := range []struct {
		uid          int
		wantReadable bool
	}{{0, true}, {4711, false}} {
		if err := env.readAsExporter(nodeExporter{uid: tc.uid, gid: 4712}, "/metrics/omen.prom"); (err == nil) != tc.wantReadable {
			t.Errorf("user %d: %v", tc.uid, err)
		}
	}
}

// ignoreExitError drops an exec.ExitError. The fake exporter's shell exits with a nonzero status
// when its standard input is closed.
func ignoreExitError(err error) error {
	if _, ok := errors.AsType[*exec.ExitError](err); ok {
		return nil
	}
	return err
}
