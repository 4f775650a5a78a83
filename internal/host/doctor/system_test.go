// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"crypto/ecdsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// serveArg is the first argument that makes the test binary run as a TLS server. The remaining
// arguments are the address, the certificate file and the key file.
const serveArg = "serve-for-the-doctor"

func serveTLS(args []string) int {
	server := &http.Server{Addr: args[0], ReadHeaderTimeout: time.Second}
	fmt.Fprintln(os.Stderr, server.ListenAndServeTLS(args[1], args[2]))
	return 1
}

// installTestBinary copies the test binary to opt/name under the test root and returns its path.
func (h *testHost) installTestBinary(name string) string {
	h.t.Helper()
	source, err := os.Open("/proc/self/exe")
	must.OK(h.t, err)
	defer source.Close()
	must.OK(h.t, os.MkdirAll(h.path("opt"), 0o755))
	target, err := os.OpenFile(h.path("opt/"+name), os.O_CREATE|os.O_WRONLY|os.O_EXCL, 0o755)
	must.OK(h.t, err)
	_, err = io.Copy(target, source)
	must.OK(h.t, err)
	must.OK(h.t, target.Close())
	return target.Name()
}

// newWebHost returns a host with a running TLS server that presents an installed certificate.
func newWebHost(t *testing.T) *testHost {
	t.Helper()
	return newWebHostWithCert(t, nil)
}

// newWebHostWithCert is like newWebHost, but lets mutate modify the certificate's template.
func newWebHostWithCert(t *testing.T, mutate func(*x509.Certificate)) *testHost {
	t.Helper()
	h := newHostWithoutTPM(t)
	program := h.installTestBinary("omen-doctor-web")
	address := freeAddress(t)
	dir := "var/lib/omen-agent/web/current/"
	start := []string{program, serveArg, address, h.path(dir + "web.crt"), h.path(dir + "web.key")}
	h.certs = map[string]string{"web": fmt.Sprintf(
		"profile = \"general\"\nusage = \"server\"\ncommon_name = \"web.keylime.test\"\nkey = \"file\"\n[certificate.files]\nfolder = \"/etc/web/omen\"\n"+
			"[certificate.service]\nstart = [\"%s\"]\npid_file = \"/run/web.pid\"\nprobe = %q\nlog = \"/var/log/web.log\"", strings.Join(start, `", "`), address)}
	for _, dir := range []string{"etc/web", "var/log"} {
		must.OK(t, os.MkdirAll(h.path(dir), 0o755))
	}
	key := newKey(t)
	installer := h.newInstaller()
	installer.Set = install.Set{Name: "web", Folder: "/etc/web/omen"}
	t.Cleanup(h.stopWeb)
	must.OK(t, installer.deploy(t, install.Item{
		Name: "web", Profile: install.General, Usage: serverAuth, Key: install.KeyPEM(keyPEM(t, key)), CA: h.ca.pem,
		Chain:   []byte(h.ca.issueLeaf(key, "web.keylime.test", serverAuth, mutate)),
		Service: install.Service{Start: start, PIDFile: "/run/web.pid", Probe: address, Action: install.ActRestart, Log: "/var/log/web.log"},
	}))
	return h
}

// stopWeb kills the process named in the PID file and waits for it to exit.
func (h *testHost) stopWeb() {
	text, err := os.ReadFile(h.path("run/web.pid"))
	if err != nil {
		return
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil || pid <= 1 {
		return
	}
	_ = syscall.Kill(pid, syscall.SIGKILL)
	// Do not use the test's context. It is already canceled when stopWeb runs as a cleanup
	// function.
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	must.OK(h.t, wait.Poll(ctx, func(context.Context) error {
		stat, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "stat"))
		if err == nil && !strings.Contains(string(stat), ") Z ") {
			return fmt.Errorf("process %d is still running", pid)
		}
		return nil
	}))
}

func freeAddress(t *testing.T) string {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	defer listener.Close()
	return listener.Addr().String()
}

var systemCheckTests = map[string]func(*testing.T){
	"units": func(t *testing.T) {
		h := newWebHost(t)
		h.wantOK("units")
		h.stopWeb()
		h.wantResult("units", Warning, "is not running")
		must.OK(t, os.Remove(h.path("opt/omen-doctor-web")))
		h.wantResult("units", Problem, "no such file")
		h.setCertificate("web", "profile = \"keylime-verifier\"\ncommon_name = \"web.keylime.test\"\nkey = \"file\"")
		h.wantResult("units", Problem, "no way to restart the service")
		h.writeFile("etc/systemd/system/omen-agent.service", "[Unit]\nAfter=network-online.target\n", 0o644)
		h.writeFile("etc/systemd/system/vpn.service", "[Unit]\nBefore=network-online.target\n", 0o644)
		h.setCertificate("web", h.certs["web"]+"\n[certificate.service]\nunit = \"vpn.service\"")
		h.wantResult("units", OK, "vpn.service: unit vpn.service cannot wait for omen-agent")
	},
	"ports": func(t *testing.T) {
		h := newWebHost(t)
		h.wantOK("ports")
		_, rest, _ := strings.Cut(h.certs["web"], "probe = \"")
		address, _, _ := strings.Cut(rest, `"`)
		h.setCertificate("web", strings.Replace(h.certs["web"], "probe = \""+address, "probe = \"127.0.0.1:1", 1))
		h.wantResult("ports", Problem, "not listening there")
		testPortOfUnregisteredAgent(t)
		testPortOfServiceWithoutUnit(t)
	},
	"disk": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantOK("disk")
		must.OK(t, os.MkdirAll(h.path("var/lib/omen-agent"), 0o711))
		must.OK(t, unix.Mount("none", h.path("var/lib/omen-agent"), "tmpfs", 0, "size=64k"))
		defer func() { must.OK(t, unix.Unmount(h.path("var/lib/omen-agent"), unix.MNT_DETACH)) }()
		h.wantResult("disk", Problem, "KiB left")
		must.OK(t, unix.Mount("none", h.path("var/lib/omen-agent"), "tmpfs", unix.MS_REMOUNT|unix.MS_RDONLY, "size=64m"))
		h.wantResult("disk", Problem, "read-only")
	},
	"memory": func(t *testing.T) {
		for dir, swaps := range map[string]string{tmpfsDir: "Filename\n", "/var/tmp": "Filename\n", tmpfsDir + "/": "Filename\n/dev/sda2 partition 1 0 -2\n"} {
			h := newHostInDir(t, dir)
			h.writeFile("proc/swaps", swaps, 0o444)
			h.setCertificate("tenant", "profile = \"keylime-tenant\"\ncommon_name = \"tenant.keylime.test\"")
			switch dir {
			case tmpfsDir:
				h.wantOK("memory")
			case "/var/tmp":
				h.wantResult("memory", Problem, "not an in-memory file system")
			default:
				h.wantResult("memory", Warning, "swap is enabled")
			}
		}
	},
	CopiesCheck: func(t *testing.T) {
		h := newHostWithoutTPM(t)
		h.wantResult(CopiesCheck, NotApplicable, "no copies")
		h.writeFile("var/lib/omen-agent/replaced.d/web.ca.crt.1", "theirs", 0o600)
		h.wantResult(CopiesCheck, OK, "replaced.d/web.ca.crt.1")
	},
	"state-folder": func(t *testing.T) {
		h := newHostWithoutTPM(t)
		must.OK(t, os.MkdirAll(h.path("var/lib/omen-agent"), 0o711))
		h.wantOK("state-folder")
		must.OK(t, os.Chmod(h.path("var/lib/omen-agent"), 0o777))
		h.wantResult("state-folder", Problem, "lets users other than root write")
		must.OK(t, os.Chown(h.path("var/lib/omen-agent"), 4711, 0))
		h.wantResult("state-folder", Problem, "owned by user 4711")
	},
}

var serviceCheckTests = map[string]func(*testing.T){
	"alarm": testAlarmCheck,
	"served": func(t *testing.T) {
		h := newWebHost(t)
		h.wantOK("served")
		text, err := os.ReadFile(h.path("var/lib/omen-agent/web/current/web.key"))
		must.OK(t, err)
		block, _ := pem.Decode(text)
		key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
		must.OK(t, err)
		h.writeFile("var/lib/omen-agent/web/current/web.crt", h.ca.issueLeaf(key.(*ecdsa.PrivateKey), "web.keylime.test", serverAuth, nil), 0o644)
		h.wantResult("served", Problem, "is installed")
		h.stopWeb()
		if results := h.runCheck("served"); !strings.Contains(fmt.Sprint(results), "set probe") {
			t.Errorf("wrong hint for a closed port: %+v", results)
		}
	},
}
