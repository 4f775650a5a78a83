// SPDX-License-Identifier: Apache-2.0

package install

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/nstest"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
)

// A sandbox is a fixture for testing a non-Keylime certificate set with real programs and real
// paths. It mounts private file systems on /srv, /run and /var/lib.
type sandbox struct {
	t         *testing.T
	ca        *testca.CA
	item      Item
	installer *Installer
}

func newSandbox(t *testing.T, name string, usage x509.ExtKeyUsage) *sandbox {
	t.Helper()
	t.Chdir("/") // the mounts below may hide the working directory
	for _, dir := range []string{"/srv", "/run", "/var/lib"} {
		nstest.Mount(t, "tmpfs", dir, "tmpfs", 0, "mode=0755")
	}
	s := &sandbox{t: t, ca: testca.New(t, "book"), item: Item{Name: name, Profile: General, Usage: usage}}
	s.installer = &Installer{Outage: time.Minute, Set: Set{Name: name, Folder: "/srv/" + name + "/omen"}, Open: fakeUnseal}
	s.mkdir("/srv/"+name, 0o755)
	return s
}

func (s *sandbox) mkdir(name string, mode os.FileMode) {
	s.t.Helper()
	must.OK(s.t, os.MkdirAll(name, mode))
}

func (s *sandbox) write(name, content string) {
	s.t.Helper()
	must.OK(s.t, os.WriteFile(name, []byte(content), 0o644))
}

// newItem returns the sandbox's item with a newly issued certificate and key.
func (s *sandbox) newItem() Item {
	s.t.Helper()
	item := s.item
	item.CA = s.ca.RootPEM
	item.Chain, item.Key = s.ca.Issue(s.t, testca.LeafOptions{Name: "localhost", IPs: []string{"127.0.0.1"}, Usages: []x509.ExtKeyUsage{item.Usage}, URI: "spiffe://example.org/host/web"})
	return item
}

// renew installs item with Deliver and returns the delivery's error.
func (s *sandbox) renew(item Item) error {
	s.t.Helper()
	return deliverItem(s.t, s.installer, item).Err
}

// start runs a program until the test ends, and waits until it listens on the item's probe address.
func (s *sandbox) start(program string, args ...string) *exec.Cmd {
	s.t.Helper()
	command := exec.CommandContext(context.WithoutCancel(s.t.Context()), program, args...)
	log, err := os.Create("/srv/" + filepath.Base(program) + ".log")
	must.OK(s.t, err)
	command.Stdout, command.Stderr = log, log
	must.OK(s.t, command.Start())
	s.t.Cleanup(func() {
		_ = command.Process.Signal(syscall.SIGTERM)
		timer := time.AfterFunc(20*time.Second, func() { _ = command.Process.Kill() })
		_ = command.Wait()
		timer.Stop()
		if content, err := os.ReadFile(log.Name()); err == nil && s.t.Failed() {
			s.t.Logf("%s: %s", program, content)
		}
		log.Close()
	})
	ctx, cancel := context.WithTimeout(s.t.Context(), time.Minute)
	defer cancel()
	must.OK(s.t, probe.WaitListening(ctx, s.item.Service.Probe, nil))
	return command
}

// leafSerial returns the serial number of the item's leaf certificate.
func leafSerial(t *testing.T, item Item) string {
	t.Helper()
	chain, err := keypair.ParseCertificates(item.Chain)
	must.OK(t, err)
	return probe.Serial(chain[0])
}

// clientTLSConfig returns a client configuration that verifies servers against the sandbox's CA.
func (s *sandbox) clientTLSConfig() *tls.Config {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(s.ca.RootPEM)
	return &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, ServerName: "localhost"}
}

func (s *sandbox) servedSerial() (string, error) {
	conn, err := tls.DialWithDialer(&net.Dialer{Timeout: 20 * time.Second}, "tcp", s.item.Service.Probe, s.clientTLSConfig())
	if err != nil {
		return "", err
	}
	defer conn.Close()
	return probe.Serial(conn.ConnectionState().PeerCertificates[0]), nil
}

// loadGenerator continuously performs TLS handshakes with a service, and counts the attempts and
// failures.
type loadGenerator struct {
	handshakes, failures atomic.Int64
	done                 chan struct{}
	workers              sync.WaitGroup
	firstFailure         atomic.Value // text of the first error
}

func (s *sandbox) startLoad(workers int) *loadGenerator {
	load := &loadGenerator{done: make(chan struct{})}
	for range workers {
		load.workers.Go(func() {
			for {
				select {
				case <-load.done:
					return
				default:
				}
				if _, err := s.servedSerial(); err != nil {
					load.failures.Add(1)
					load.firstFailure.CompareAndSwap(nil, err.Error())
				}
				load.handshakes.Add(1)
			}
		})
	}
	return load
}

func (g *loadGenerator) stop() {
	close(g.done)
	g.workers.Wait()
}

const nginxConfig = `worker_processes 2;
pid /srv/web/nginx.pid;
daemon off;
error_log /srv/web/error.log;
events { worker_connections 128; }
http {
  access_log off;
  client_body_temp_path /srv/web/tmp; proxy_temp_path /srv/web/tmp; fastcgi_temp_path /srv/web/tmp;
  uwsgi_temp_path /srv/web/tmp; scgi_temp_path /srv/web/tmp;
  server {
    listen 127.0.0.1:8443 ssl;
    ssl_certificate     /srv/web/omen/web.pem;
    ssl_certificate_key /srv/web/omen/web.pem;
    location / { return 204; }
  }
}
`

// TestNginxReloadsWithoutDroppingHandshakes runs nginx with a sealed key in a combined file, and
// reloads it with its own reload command. During three renewals, no handshake may fail, and nginx
// must serve each new certificate. A certificate set that nginx cannot load must be rolled back.
func TestNginxReloadsWithoutDroppingHandshakes(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	nginx := requireExecutable(t, "nginx", "apt-get install nginx-light")
	s := newSandbox(t, "web", x509.ExtKeyUsageServerAuth)
	s.mkdir("/srv/web/tmp", 0o700)
	s.write("/srv/web/nginx.conf", nginxConfig)
	s.item.Files = Files{Combined: "web.pem"}
	arguments := []string{"-c", "/srv/web/nginx.conf", "-e", "/srv/web/error.log"}
	s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8443", Reload: append(append([]string{nginx}, arguments...), "-s", "reload")}
	must.OK(t, s.renew(withSealedKey(s.newItem()))) // install before nginx is started
	s.start(nginx, arguments...)
	load := s.startLoad(4)
	var last string
	for range 3 {
		item := withSealedKey(s.newItem())
		must.OK(t, s.renew(item))
		last = leafSerial(t, item)
		if got, err := s.servedSerial(); err != nil || got != last {
			t.Errorf("served: %s (%v), installed %s", got, err, last)
		}
	}
	load.stop()
	if refused, handshakes := load.failures.Load(), load.handshakes.Load(); refused != 0 || handshakes < 20 {
		t.Errorf("%d of %d handshakes refused: %v", refused, handshakes, load.firstFailure.Load())
	}
	t.Logf("%d handshakes", load.handshakes.Load())

	broken := withSealedKey(s.newItem())
	broken.Files.Combined = "other.pem" // nginx cannot load this, because it expects web.pem
	if err := s.renew(broken); err == nil {
		t.Error("a set that nginx cannot load is kept")
	}
	if got, err := s.servedSerial(); err != nil || got != last {
		t.Errorf("served after the rollback: %s (%v), want %s", got, err, last)
	}
	for _, finding := range s.installer.Verify(t.Context(), []Item{s.item}) {
		if finding.Err != nil {
			t.Errorf("%s: %v", finding.Check, finding.Err)
		}
	}
}

// requireExecutable returns the path of a program in PATH. If the program is missing, it fails the
// test and prints installCommand.
func requireExecutable(t *testing.T, name, installCommand string) string {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Fatalf("%v: %s", err, installCommand)
	}
	return path
}

// openBaoPath returns the path of the OpenBao binary that "make setup" installs.
func openBaoPath(t *testing.T) string {
	t.Helper()
	return setupPath(t, "bao")
}

const baoConfig = `disable_mlock = true
pid_file = "/srv/bao/bao.pid"
api_addr = "https://127.0.0.1:8200"
storage "inmem" {}
listener "tcp" {
  address       = "127.0.0.1:8200"
  tls_cert_file = "/srv/bao/omen/bao.crt"
  tls_key_file  = "/srv/bao/omen/bao.key"
}
`

// TestOpenBaoListenerReloadsOnSIGHUP starts OpenBao with manually installed files. After each
// renewal, the same process must serve the new certificate. After Uninstall, it must serve the
// original certificate again.
func TestOpenBaoListenerReloadsOnSIGHUP(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	// Resolve the path first, because the sandbox hides /srv, which may contain the checkout.
	server := openBaoPath(t)
	s := newSandbox(t, "bao", x509.ExtKeyUsageServerAuth)
	s.item.Service = Service{Action: ActReload, Probe: "127.0.0.1:8200", Signal: "HUP", PIDFile: "/srv/bao/bao.pid", Program: "bao"}
	original := s.newItem()
	s.mkdir("/srv/bao/omen", 0o700)
	s.write("/srv/bao/omen/bao.crt", string(original.Chain))
	s.write("/srv/bao/omen/bao.key", string(original.Key))
	s.write("/srv/bao/bao.hcl", baoConfig)
	bao := s.start(server, "server", "-config=/srv/bao/bao.hcl")
	s.waitForFile("/srv/bao/bao.pid")
	var last string
	for range 3 {
		item := s.newItem()
		must.OK(t, s.renew(item))
		last = leafSerial(t, item)
		if got, err := s.servedSerial(); err != nil || got != last {
			t.Errorf("served: %s (%v), installed %s", got, err, last)
		}
	}
	if content, err := os.ReadFile("/srv/bao/bao.pid"); err != nil || strings.TrimSpace(string(content)) != strconv.Itoa(bao.Process.Pid) {
		t.Errorf("another process: %s, %v", content, err)
	}
	result, err := s.installer.Uninstall(t.Context(), []Item{s.item})
	must.OK(t, err)
	if info, err := os.Lstat("/srv/bao/omen"); err != nil || !info.IsDir() || len(result.Warnings) > 0 {
		t.Errorf("folder: %v, %v; %v", info, err, result.Warnings)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	chain, err := keypair.ParseCertificates(original.Chain)
	must.OK(t, err)
	must.OK(t, probe.AwaitServed(ctx, probe.Target{Address: s.item.Service.Probe, Leaf: chain[0], Bundle: s.ca.Bundle()}))
}

func (s *sandbox) waitForFile(name string) {
	s.t.Helper()
	wait.For(s.t, time.Minute, name+" to be written", func() bool {
		content, err := os.ReadFile(name)
		return err == nil && len(content) > 0
	})
}

// TestConfigAdviceOnlyForFirstCertificate checks that the configuration advice for a service is
// reported with its first certificate, even if the service cannot be probed.
func TestConfigAdviceOnlyForFirstCertificate(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "spire", x509.ExtKeyUsageClientAuth)
	s.item.Advice = "add in agent.conf:\ncertificate_path"
	for _, want := range []int{1, 0} {
		must.OK(t, s.renew(s.newItem()))
		current, err := s.installer.Current()
		must.OK(t, err)
		if len(current.Doubts) != want || want > 0 && current.Doubts[0].Remedy != s.item.Advice {
			t.Errorf("doubts %v, want %d", current.Doubts, want)
		}
	}
}

// TestFilesAreUsableBySPIREX509PoP reads the files like the SPIRE agent's x509pop plugin:
// private_key_path and certificate_path as a key pair, and intermediates_path as the rest of the
// chain. SPIRE reads them at startup, so no reload is configured.
func TestFilesAreUsableBySPIREX509PoP(t *testing.T) {
	if !nstest.Enter(t) {
		return
	}
	s := newSandbox(t, "spire", x509.ExtKeyUsageClientAuth)
	s.item.Files = Files{Leaf: "agent.crt.pem", Key: "agent.key.pem", Intermediates: "intermediates.pem", CA: "root.pem"}
	for range 2 {
		item := s.newItem()
		must.OK(t, s.renew(item))
		pair, err := tls.LoadX509KeyPair("/srv/spire/omen/agent.crt.pem", "/srv/spire/omen/agent.key.pem")
		must.OK(t, err)
		if len(pair.Certificate) != 1 || probe.Serial(pair.Leaf) != leafSerial(t, item) {
			t.Errorf("certificate_path has %d certificates, the first is %s", len(pair.Certificate), probe.Serial(pair.Leaf))
		}
		content, err := os.ReadFile("/srv/spire/omen/intermediates.pem")
		must.OK(t, err)
		intermediates, roots := x509.NewCertPool(), x509.NewCertPool()
		intermediates.AppendCertsFromPEM(content)
		roots.AppendCertsFromPEM(s.ca.RootPEM)
		if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
			t.Errorf("what the server does: %v", err)
		}
		svid, err := x509svid.Load("/srv/spire/omen/spire.crt", "/srv/spire/omen/spire.key")
		must.OK(t, err)
		if got := fmt.Sprint(svid.ID); got != "spiffe://example.org/host/web" || len(svid.Certificates) != 2 {
			t.Errorf("SVID %s with %d certificates", got, len(svid.Certificates))
		}
	}
}

// venvPath returns the path of the Python environment that "make setup" creates.
func venvPath(t *testing.T) string {
	t.Helper()
	return setupPath(t, "venv")
}

// setupPath resolves a symlink that "make setup" creates in .cache.
func setupPath(t *testing.T, name string) string {
	t.Helper()
	dir, err := os.Getwd()
	must.OK(t, err)
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			break
		}
	}
	resolved, err := filepath.EvalSymlinks(filepath.Join(dir, ".cache", name))
	if err != nil {
		t.Fatalf("%v: run make setup", err)
	}
	return resolved
}
