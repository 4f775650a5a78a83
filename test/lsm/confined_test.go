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
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/internal/util/errhint"
)

// A confinedProgram of Debian that reads a certificate.
type confinedProgram struct {
	unit, address, action  string
	certDir                string // of its certificate, among its own files
	owner                  string // who reads the key
	configFile, configText string // what an operator writes
	selinuxDomain          string // of SELinux
	hasAppArmorProfile     bool   // Debian has a profile of AppArmor for it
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

// A fixture is one program, and what is installed for it.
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
	// As a join by a script leaves it: with the script's label, and not with the policy's.
	f.must(errors.Join(os.RemoveAll(install.DefaultRunDir), os.Mkdir(install.DefaultRunDir, 0o711)))
	f.run("systemctl", "stop", p.unit)
	f.must(os.WriteFile(p.configFile, []byte(p.configText), 0o644))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(f.run("sh", "-c", "journalctl --no-pager -b -o cat -u "+p.unit+" | tail -n 20; dmesg | grep -E 'denied|DENIED' | tail -n 20; ls -lZ "+p.certDir+" /run/omen-agent/*/*"))
		}
		f.run("systemctl", "stop", p.unit)
		f.must(os.RemoveAll(p.certDir))
		f.must(os.RemoveAll("/var/lib/omen-agent/dns"))
		f.must(os.RemoveAll("/run/omen-agent/dns"))
	})
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) run(name string, args ...string) string {
	f.t.Helper()
	output, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		f.t.Errorf("%s %v: %v\n%s", name, args, err, output)
	}
	return strings.TrimSpace(string(output))
}

// newItem is a fresh certificate for the program.
func (f *fixture) newItem(sealed bool) install.Item {
	f.t.Helper()
	chain, key := f.ca.Issue(f.t, testca.Want{Name: "localhost", Usages: testca.Server(), IPs: []string{"127.0.0.1"}})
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

// fakeUnseal opens what item has sealed: how the TPM does it is no matter here.
func fakeUnseal(_ context.Context, sealed []byte, _ *x509.Certificate) (install.KeyPEM, error) {
	key, ok := bytes.CutPrefix(sealed, []byte("sealed "))
	if !ok {
		return nil, errors.New("not sealed here")
	}
	return key, nil
}

func (f *fixture) deliver(item install.Item) *install.Delivery {
	f.t.Helper()
	deliveries, err := install.Deliver(f.t.Context(), []install.Order{{Installer: f.installer, Items: []install.Item{item}}}, func(install.Stage) {})
	f.must(err)
	return deliveries[0]
}

// deliverFirst waits until the program serves its first certificate. An installation gives a stopped
// program 15 s, and an emulated guest on a busy machine needs more.
func (f *fixture) deliverFirst() {
	f.t.Helper()
	item := f.newItem(false)
	f.must(f.deliver(item).Err)
	ctx, cancel := context.WithTimeout(f.t.Context(), 5*time.Minute)
	defer cancel()
	f.must(wait.Poll(ctx, func(ctx context.Context) error {
		results, err := f.installer.Ask(ctx, []install.Item{item})
		if err != nil || len(results.Served) == 0 {
			return errors.Join(errors.New("it is still in doubt"), err)
		}
		return results.Served[0].Err
	}))
}

// wantServed wants the program to serve what is installed, under full verification, and to
// be confined.
func (f *fixture) wantServed() {
	f.t.Helper()
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(f.ca.Bundle())
	conn, err := tls.Dial("tcp", f.address, &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool, ServerName: "localhost"})
	f.must(err)
	defer conn.Close()
	set, err := f.installer.Current()
	f.must(err)
	if served := probe.Serial(conn.ConnectionState().PeerCertificates[0]); served != set.Certificates[0].Serial {
		f.t.Errorf("%s is served, %s is installed", served, set.Certificates[0].Serial)
	}
	module, want := os.Getenv(moduleEnv), ":"+f.selinuxDomain+":"
	if module == "apparmor" {
		want = "(enforce)"
	}
	label, err := os.ReadFile(filepath.Join("/proc", f.run("systemctl", "show", "--value", "--property=MainPID", f.unit), "attr/current"))
	f.must(err)
	if (module == "selinux" || f.hasAppArmorProfile) && !strings.Contains(string(label), want) {
		f.t.Errorf("it runs as %s", label)
	}
}

// relabel has SELinux's own tool put labels right. By the rpm's module it leaves those of keys
// in memory as they are.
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

// TestConfinedProgramReadsKeyFile: the program reads its first certificate, and the next.
func TestConfinedProgramReadsKeyFile(t *testing.T) {
	for name := range confinedPrograms {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, name)
			f.deliverFirst()
			f.wantServed()
			if d := f.deliver(f.newItem(false)); d.Err != nil || len(d.Doubts) != 0 {
				t.Fatalf("%v, doubts %v", d.Err, d.Doubts)
			}
			f.wantServed()
		})
	}
}

// TestSealedKeyIsReadableUnlessAppArmorDenies: SELinux lets the program have a key in memory by its label. AppArmor does
// not, which is said before anything restarts; and who may choose, chooses a file.
func TestSealedKeyIsReadableUnlessAppArmorDenies(t *testing.T) {
	for name, p := range confinedPrograms {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, name)
			f.deliverFirst()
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
				t.Error("it was told to read what it may not")
			}
			f.wantServed()
		})
	}
}

// TestSymlinkOutOfProgramDirectoryIsDenied: both modules deny what lies elsewhere, whatever leads there. So the
// guest enforces, and files have to be in the program's own folder.
func TestSymlinkOutOfProgramDirectoryIsDenied(t *testing.T) {
	for name, p := range confinedPrograms {
		if !p.hasAppArmorProfile {
			continue
		}
		t.Run(name, func(t *testing.T) {
			f := newFixture(t, name)
			const outsideDir = "/var/lib/omen-agent/dns"
			item := f.newItem(false)
			f.must(os.MkdirAll(outsideDir, 0o755))
			f.must(os.WriteFile(outsideDir+"/dns.crt", item.Chain, 0o644))
			f.must(os.WriteFile(outsideDir+"/dns.key", item.Key, 0o640))
			f.run("chown", p.owner, outsideDir+"/dns.key")
			f.must(os.Symlink(outsideDir, p.certDir))
			_ = exec.Command("systemctl", "start", p.unit).Run() // it fails, or the program does
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			f.must(wait.Poll(ctx, func(context.Context) error {
				if !denialPattern.MatchString(f.run("dmesg")) {
					return errors.New("nothing is denied")
				}
				return nil
			}))
		})
	}
}

// TestDeniedDirectoryIsReportedAndRolledBack: a profile like openSUSE's of HAProxy allows the files of one folder,
// and not those below it. That is said before anything restarts.
func TestDeniedDirectoryIsReportedAndRolledBack(t *testing.T) {
	if os.Getenv(moduleEnv) != "apparmor" {
		t.Log("SELinux goes by labels, which files get from their folder")
		return
	}
	const profile = "/etc/apparmor.d/local/usr.sbin.named"
	f := newFixture(t, "named")
	if d := f.deliver(f.newItem(false)); d.Err != nil {
		t.Fatal(d.Err)
	}
	f.run("systemctl", "start", f.unit)
	f.must(os.WriteFile(profile, []byte("deny /etc/bind/omen/** r,\n"), 0o644))
	f.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	t.Cleanup(func() {
		f.must(os.WriteFile(profile, nil, 0o644))
		f.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	})
	d := f.deliver(f.newItem(false))
	var denied *service.DeniedError
	if !errors.As(d.Err, &denied) || !strings.Contains(errhint.Of(d.Err), "[certificate.files]") || !d.RolledBack {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	f.wantServed()
}

// denialPattern is how both modules tell of one, of a file of ours or on the way to it.
var denialPattern = regexp.MustCompile(`(avc: +denied|apparmor="DENIED").*name="[^"]*(omen|dns\.)`)
