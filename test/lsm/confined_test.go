// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package lsm

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// A confinedProgram is a Debian service that reads a certificate and runs under a security policy.
type confinedProgram struct {
	unit, address, action  string
	certDir                string // certificate directory, within the program's configuration
	owner                  string // owner of the key, as USER or USER:GROUP
	configFile, configText string // path and content of the operator's configuration
	selinuxDomain          string
	hasAppArmorProfile     bool // whether Debian ships an AppArmor profile for it
}

var confinedPrograms = map[string]confinedProgram{
	"named": {
		unit: "named.service", address: "127.0.0.1:853", action: install.ActReload, certDir: "/etc/bind/omen", owner: "root:bind",
		configFile: "/etc/bind/named.conf.options", selinuxDomain: "named_t", hasAppArmorProfile: true,
		configText: `tls omen { cert-file "/etc/bind/omen/dns.crt"; key-file "/etc/bind/omen/dns.key"; };
options { directory "/var/cache/bind"; recursion no; dnssec-validation no; listen-on-v6 { none; }; listen-on port 853 tls omen { 127.0.0.1; }; };
`},
	"unbound": {
		unit: "unbound.service", address: "127.0.0.1:53", action: install.ActRestart, certDir: "/etc/unbound/omen", owner: "root:unbound",
		configFile: "/etc/unbound/unbound.conf.d/omen.conf", selinuxDomain: "named_t", hasAppArmorProfile: true,
		configText: `server:
  interface: 127.0.0.1@53
  tls-port: 53
  tls-service-pem: "/etc/unbound/omen/dns.crt"
  tls-service-key: "/etc/unbound/omen/dns.key"
`},
	"nginx": {
		unit: "nginx.service", address: "127.0.0.1:8443", action: install.ActReload, certDir: "/etc/nginx/omen", owner: "root",
		configFile: "/etc/nginx/sites-enabled/default", selinuxDomain: "httpd_t",
		configText: `server { listen 127.0.0.1:8443 ssl; ssl_certificate /etc/nginx/omen/dns.crt; ssl_certificate_key /etc/nginx/omen/dns.key; }
`},
}

// A fixture installs certificates for one confined program.
type fixture struct {
	confinedProgram
	t         *testing.T
	ca        *testca.CA
	installer *install.Installer
}

func newFixture(t *testing.T, name string) *fixture {
	t.Helper()
	p := confinedPrograms[name]
	f := &fixture{confinedProgram: p, t: t, ca: testca.New(t, "Book of Omens")}
	f.installer = &install.Installer{Set: install.Set{Name: "dns", Folder: p.certDir}, Open: fakeUnseal}
	f.run("ip", "link", "set", "lo", "up")
	f.run("sysctl", "-qw", "kernel.printk_ratelimit=0")
	f.run("dmesg", "--clear")
	// Recreate the runtime directory as if a script had run the join. The directory then has the
	// script's security label instead of the label from the policy.
	must.OK(f.t, os.RemoveAll(install.DefaultRunDir))
	must.OK(f.t, os.Mkdir(install.DefaultRunDir, 0o711))
	f.run("systemctl", "stop", p.unit)
	must.OK(f.t, os.WriteFile(p.configFile, []byte(p.configText), 0o644))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(f.run("sh", "-c", "journalctl --no-pager -b -o cat -u "+p.unit+" | tail -n 20; dmesg | grep -E 'denied|DENIED' | tail -n 20; ls -lZ "+p.certDir+" /run/omen-agent/*/*"))
		}
		f.run("systemctl", "stop", p.unit)
		must.OK(f.t, os.RemoveAll(p.certDir))
		must.OK(f.t, os.RemoveAll("/var/lib/omen-agent/dns"))
		must.OK(f.t, os.RemoveAll("/run/omen-agent/dns"))
	})
	return f
}

func (f *fixture) run(name string, args ...string) string {
	f.t.Helper()
	output, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		f.t.Errorf("%s %v: %v\n%s", name, args, err, output)
	}
	return strings.TrimSpace(string(output))
}

// newItem issues a certificate for the program, optionally with a fake sealed key.
func (f *fixture) newItem(sealed bool) install.Item {
	f.t.Helper()
	chain, key := f.ca.Issue(f.t, testca.LeafOptions{Name: "localhost", Usages: testca.ServerUsage(), IPs: []string{"127.0.0.1"}})
	item := install.Item{
		Name: "dns", Profile: install.General, Usage: x509.ExtKeyUsageServerAuth, Chain: chain, Key: key, CA: f.ca.RootPEM,
		Files:   install.Files{Owner: f.owner, KeyMode: 0o640},
		Service: install.Service{Unit: f.unit, Action: f.action, Probe: f.address},
	}
	if sealed {
		item.Sealed = append([]byte("sealed "), key...)
	}
	return item
}

// fakeUnseal reverses the fake sealing of newItem. These tests do not need a TPM.
func fakeUnseal(_ context.Context, sealed []byte, _ *x509.Certificate) (install.KeyPEM, error) {
	key, ok := bytes.CutPrefix(sealed, []byte("sealed "))
	if !ok {
		return nil, errors.New("not a fake sealed key")
	}
	return key, nil
}

func (f *fixture) deliver(item install.Item) *install.Delivery {
	f.t.Helper()
	deliveries, err := install.Deliver(f.t.Context(), []install.Order{{Installer: f.installer, Items: []install.Item{item}}}, func(install.Stage) {})
	must.OK(f.t, err)
	return deliveries[0]
}

// deliverFirstCertificate installs the first certificate, and waits until the program serves it.
// The installer allows only 15 s to start a stopped program. An emulated guest on a busy machine
// may not even queue the job in that time, so the test then starts the program itself.
func (f *fixture) deliverFirstCertificate() {
	f.t.Helper()
	item := f.newItem(false)
	delivery := f.deliver(item)
	must.OK(f.t, delivery.Err)
	if len(delivery.Doubts) > 0 {
		f.t.Logf("not verified during the installation: %v", delivery.Doubts)
		f.run("systemctl", "start", f.unit)
	}
	wait.ForSuccess(f.t, 5*time.Minute, func(ctx context.Context) error {
		results, err := f.installer.ProbeServices(ctx, []install.Item{item})
		if err != nil || len(results.Served) == 0 {
			return errors.Join(errors.New("the certificate is not verified yet"), err)
		}
		return results.Served[0].Err
	})
}

// wantServed checks that the program is confined, and that it presents the installed certificate in
// a fully verified handshake.
func (f *fixture) wantServed() {
	f.t.Helper()
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(f.ca.Bundle())
	conn, err := tls.Dial("tcp", f.address, &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool, ServerName: "localhost"})
	must.OK(f.t, err)
	defer conn.Close()
	set, err := f.installer.Current()
	must.OK(f.t, err)
	if served := probe.Serial(conn.ConnectionState().PeerCertificates[0]); served != set.Certificates[0].Serial {
		f.t.Errorf("%s is served, %s is installed", served, set.Certificates[0].Serial)
	}
	module := os.Getenv(moduleEnv)
	want := ":" + f.selinuxDomain + ":"
	if module == "apparmor" {
		want = "(enforce)"
	}
	label, err := os.ReadFile(filepath.Join("/proc", f.run("systemctl", "show", "--value", "--property=MainPID", f.unit), "attr/current"))
	must.OK(f.t, err)
	if (module == "selinux" || f.hasAppArmorProfile) && !strings.Contains(string(label), want) {
		f.t.Errorf("the program is not confined, its label is %s", label)
	}
}

// relabel runs restorecon on the runtime directory under SELinux. With the policy module from the
// .rpm, restorecon must not change the labels of unsealed keys.
func (f *fixture) relabel() {
	f.t.Helper()
	if os.Getenv(moduleEnv) != "selinux" {
		return
	}
	const labels = "stat -c %C /run/omen-agent/* /run/omen-agent/*/*/*"
	before := f.run("sh", "-c", labels)
	f.run("restorecon", "-RF", "/run/omen-agent")
	if after := f.run("sh", "-c", labels); after != before {
		f.t.Errorf("labels were\n%s\nand are\n%s", before, after)
	}
}

// TestConfinedProgramReadsKeyFile checks that each program serves its first certificate and a
// renewed certificate.
func TestConfinedProgramReadsKeyFile(t *testing.T) {
	for name := range confinedPrograms {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, name)
			f.deliverFirstCertificate()
			f.wantServed()
			if d := f.deliver(f.newItem(false)); d.Err != nil || len(d.Doubts) != 0 {
				t.Fatalf("error %v, unverified %v", d.Err, d.Doubts)
			}
			f.wantServed()
		})
	}
}

// TestConfinedAccessToSealedKey checks access to a sealed key after it was unsealed
// to tmpfs. SELinux allows the access based on the key's label. AppArmor denies it, and the
// installer must detect the denial before it restarts anything. KeepsInMemory must report the
// denial too, so that the agent can choose a key file instead.
func TestConfinedAccessToSealedKey(t *testing.T) {
	for name, p := range confinedPrograms {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, name)
			f.deliverFirstCertificate()
			next := f.newItem(true)
			memoryErr := f.installer.KeepsInMemory(t.Context(), next)
			d := f.deliver(next)
			if os.Getenv(moduleEnv) == "selinux" || !p.hasAppArmorProfile {
				if memoryErr != nil || d.Err != nil {
					t.Fatalf("%v, %v", memoryErr, d.Err)
				}
				f.relabel()
				f.wantServed()
				return
			}
			var denied *service.DeniedError
			if !errors.As(memoryErr, &denied) || !errors.As(d.Err, &denied) || !d.RolledBack {
				t.Errorf("%v, %v, rolled back %v", memoryErr, d.Err, d.RolledBack)
			}
			if len(d.Services) > 0 && strings.Contains(f.run("journalctl", "--no-pager", "-b", "-o", "cat", "-u", p.unit), "ermission denied") {
				t.Error("the program was reloaded although it cannot read the key")
			}
			f.wantServed()
		})
	}
}

// TestSymlinkToOutsideDirIsDenied checks that SELinux and AppArmor deny access to files
// outside the program's directory, even through a symlink. This shows that the guest enforces its
// policy, and why the files must be installed in that directory.
func TestSymlinkToOutsideDirIsDenied(t *testing.T) {
	for name, p := range confinedPrograms {
		if !p.hasAppArmorProfile {
			continue
		}
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, name)
			const outsideDir = "/var/lib/omen-agent/dns"
			item := f.newItem(false)
			must.OK(f.t, os.MkdirAll(outsideDir, 0o755))
			must.OK(f.t, os.WriteFile(outsideDir+"/dns.crt", item.Chain, 0o644))
			must.OK(f.t, os.WriteFile(outsideDir+"/dns.key", item.Key, 0o640))
			f.run("chown", p.owner, outsideDir+"/dns.key")
			must.OK(f.t, os.Symlink(outsideDir, p.certDir))
			// Ignore the error, because the program may fail during or after its start.
			_ = exec.Command("systemctl", "start", p.unit).Run()
			wait.ForSuccess(f.t, 5*time.Minute, func(context.Context) error {
				if !denialPattern.MatchString(f.run("dmesg")) {
					return errors.New("no denial in the kernel log")
				}
				return nil
			})
		})
	}
}

// TestDeniedDirectoryCausesRollback simulates an AppArmor profile that allows one
// directory but not its subdirectories, like openSUSE's profile for HAProxy. The installer must
// detect the denial before it restarts anything.
func TestDeniedDirectoryCausesRollback(t *testing.T) {
	if os.Getenv(moduleEnv) != "apparmor" {
		t.Log("not applicable: SELinux uses labels, which files inherit from their directory")
		return
	}
	const profile = "/etc/apparmor.d/local/usr.sbin.named"
	f := newFixture(t, "named")
	f.deliverFirstCertificate()
	f.run("systemctl", "start", f.unit)
	must.OK(f.t, os.WriteFile(profile, []byte("deny /etc/bind/omen/** r,\n"), 0o644))
	f.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	t.Cleanup(func() {
		must.OK(f.t, os.WriteFile(profile, nil, 0o644))
		f.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	})
	d := f.deliver(f.newItem(false))
	var denied *service.DeniedError
	if !errors.As(d.Err, &denied) || !strings.Contains(errhint.Of(d.Err), "[certificate.files]") || !d.RolledBack {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	f.wantServed()
}

// denialPattern matches an SELinux or AppArmor denial in the kernel log for a certificate file or
// one of its parent directories.
var denialPattern = regexp.MustCompile(`(avc: +denied|apparmor="DENIED").*name="[^"]*(omen|dns\.)`)
