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

// A program of Debian that reads a certificate.
type program struct {
	unit, address, action string
	folder                string // of its certificate, among its own files
	owner                 string // who reads the key
	config, text          string // what an operator writes
	domain                string // of SELinux
	profiled              bool   // Debian has a profile of AppArmor for it
}

var programs = map[string]program{
	"named": {
		unit: "named.service", address: "127.0.0.1:853", action: install.ActReload, folder: "/etc/bind/omen", owner: "root:bind",
		config: "/etc/bind/named.conf.options", domain: "named_t", profiled: true,
		text: `tls omen { cert-file "/etc/bind/omen/dns.crt"; key-file "/etc/bind/omen/dns.key"; };
options { directory "/var/cache/bind"; recursion no; dnssec-validation no; listen-on-v6 { none; }; listen-on port 853 tls omen { 127.0.0.1; }; };
`},
	"unbound": {
		unit: "unbound.service", address: "127.0.0.1:53", action: install.ActRestart, folder: "/etc/unbound/omen", owner: "root:unbound",
		config: "/etc/unbound/unbound.conf.d/omen.conf", domain: "named_t", profiled: true,
		text: `server:
  interface: 127.0.0.1@53
  tls-port: 53
  tls-service-pem: "/etc/unbound/omen/dns.crt"
  tls-service-key: "/etc/unbound/omen/dns.key"
`},
	"nginx": {
		unit: "nginx.service", address: "127.0.0.1:8443", action: install.ActReload, folder: "/etc/nginx/omen", owner: "root",
		config: "/etc/nginx/sites-enabled/default", domain: "httpd_t",
		text: `server { listen 127.0.0.1:8443 ssl; ssl_certificate /etc/nginx/omen/dns.crt; ssl_certificate_key /etc/nginx/omen/dns.key; }
`},
}

// A bench is one program, and what is installed for it.
type bench struct {
	program
	t         *testing.T
	ca        *testca.CA
	installer *install.Installer
}

func newBench(t *testing.T, name string) *bench {
	t.Helper()
	p := programs[name]
	b := &bench{program: p, t: t, ca: testca.New(t, "Book of Omens")}
	b.installer = &install.Installer{Set: install.Set{Name: "dns", Folder: p.folder}, Open: open}
	b.run("ip", "link", "set", "lo", "up")
	b.run("sysctl", "-qw", "kernel.printk_ratelimit=0")
	b.run("dmesg", "--clear")
	// As a join by a script leaves it: with the script's label, and not with the policy's.
	b.must(errors.Join(os.RemoveAll(install.DefaultRunDir), os.Mkdir(install.DefaultRunDir, 0o711)))
	b.run("systemctl", "stop", p.unit)
	b.must(os.WriteFile(p.config, []byte(p.text), 0o644))
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(b.run("sh", "-c", "journalctl --no-pager -b -o cat -u "+p.unit+" | tail -n 20; dmesg | grep -E 'denied|DENIED' | tail -n 20; ls -lZ "+p.folder+" /run/omen-agent/*/*"))
		}
		b.run("systemctl", "stop", p.unit)
		b.must(os.RemoveAll(p.folder))
		b.must(os.RemoveAll("/var/lib/omen-agent/dns"))
		b.must(os.RemoveAll("/run/omen-agent/dns"))
	})
	return b
}

func (b *bench) must(err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b *bench) run(name string, arguments ...string) string {
	b.t.Helper()
	output, err := exec.Command(name, arguments...).CombinedOutput()
	if err != nil {
		b.t.Errorf("%s %v: %v\n%s", name, arguments, err, output)
	}
	return strings.TrimSpace(string(output))
}

// item is a fresh certificate for the program.
func (b *bench) item(sealed bool) install.Item {
	b.t.Helper()
	chain, key := b.ca.Issue(b.t, testca.Want{Name: "localhost", Usages: testca.Server(), IPs: []string{"127.0.0.1"}})
	item := install.Item{
		Name: "dns", Profile: install.General, Usage: x509.ExtKeyUsageServerAuth, Chain: chain, Key: key, CA: b.ca.RootPEM,
		Files:   install.Files{Owner: b.owner, KeyMode: 0o640},
		Service: install.Service{Unit: b.unit, Action: b.action, Probe: b.address},
	}
	if sealed {
		item.Sealed = append([]byte("sealed "), key...)
	}
	return item
}

// open opens what item has sealed: how the TPM does it is no matter here.
func open(_ context.Context, text []byte, _ *x509.Certificate) (install.KeyPEM, error) {
	key, found := bytes.CutPrefix(text, []byte("sealed "))
	if !found {
		return nil, errors.New("not sealed here")
	}
	return key, nil
}

func (b *bench) deliver(item install.Item) *install.Delivery {
	b.t.Helper()
	all, err := install.Deliver(b.t.Context(), []install.Order{{Installer: b.installer, Items: []install.Item{item}}}, func(install.Stage) {})
	b.must(err)
	return all[0]
}

// deliverFirst waits until the program serves its first certificate. An installation gives a stopped
// program 15 s, and an emulated guest on a busy machine needs more.
func (b *bench) deliverFirst() {
	b.t.Helper()
	item := b.item(false)
	b.must(b.deliver(item).Err)
	ctx, cancel := context.WithTimeout(b.t.Context(), 5*time.Minute)
	defer cancel()
	b.must(wait.Poll(ctx, func(ctx context.Context) error {
		answers, err := b.installer.Ask(ctx, []install.Item{item})
		if err != nil || len(answers.Served) == 0 {
			return errors.Join(errors.New("it is still in doubt"), err)
		}
		return answers.Served[0].Err
	}))
}

// wantServed wants the program to serve what is installed, under full verification, and to
// be confined.
func (b *bench) wantServed() {
	b.t.Helper()
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(b.ca.Bundle())
	conn, err := tls.Dial("tcp", b.address, &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: pool, ServerName: "localhost"})
	b.must(err)
	defer conn.Close()
	set, err := b.installer.Current()
	b.must(err)
	if served := probe.Serial(conn.ConnectionState().PeerCertificates[0]); served != set.Certificates[0].Serial {
		b.t.Errorf("%s is served, %s is installed", served, set.Certificates[0].Serial)
	}
	module, want := os.Getenv(insideKey), ":"+b.domain+":"
	if module == "apparmor" {
		want = "(enforce)"
	}
	label, err := os.ReadFile(filepath.Join("/proc", b.run("systemctl", "show", "--value", "--property=MainPID", b.unit), "attr/current"))
	b.must(err)
	if (module == "selinux" || b.profiled) && !strings.Contains(string(label), want) {
		b.t.Errorf("it runs as %s", label)
	}
}

// relabel has SELinux's own tool put labels right. By the rpm's module it leaves those of keys
// in memory as they are.
func (b *bench) relabel() {
	b.t.Helper()
	if os.Getenv(insideKey) != "selinux" {
		return
	}
	const labels = "stat -c %C /run/omen-agent/* /run/omen-agent/*/*/*"
	before := b.run("sh", "-c", labels)
	b.run("restorecon", "-RF", "/run/omen-agent")
	if after := b.run("sh", "-c", labels); after != before {
		b.t.Errorf("labels were\n%s\nand are\n%s", before, after)
	}
}

// TestKeyInFile: the program reads its first certificate, and the next.
func TestKeyInFile(t *testing.T) {
	for name := range programs {
		t.Run(name, func(t *testing.T) {
			b := newBench(t, name)
			b.deliverFirst()
			b.wantServed()
			if d := b.deliver(b.item(false)); d.Err != nil || len(d.Doubts) != 0 {
				t.Fatalf("%v, doubts %v", d.Err, d.Doubts)
			}
			b.wantServed()
		})
	}
}

// TestSealedKey: SELinux lets the program have a key in memory by its label. AppArmor does
// not, which is said before anything restarts; and who may choose, chooses a file.
func TestSealedKey(t *testing.T) {
	for name, p := range programs {
		t.Run(name, func(t *testing.T) {
			b := newBench(t, name)
			b.deliverFirst()
			next := b.item(true)
			cannot := b.installer.KeepsInMemory(t.Context(), next)
			d := b.deliver(next)
			if os.Getenv(insideKey) == "selinux" || !p.profiled {
				if cannot != nil || d.Err != nil {
					t.Fatalf("%v, %v", cannot, d.Err)
				}
				b.relabel()
				b.wantServed()
				return
			}
			var denied *service.DeniedError
			if !errors.As(cannot, &denied) || !errors.As(d.Err, &denied) || !d.RolledBack {
				t.Errorf("%v, %v, rolled back %v", cannot, d.Err, d.RolledBack)
			}
			if len(d.Services) > 0 && strings.Contains(b.run("journalctl", "--no-pager", "-b", "-o", "cat", "-u", p.unit), "ermission denied") {
				t.Error("it was told to read what it may not")
			}
			b.wantServed()
		})
	}
}

// TestLinkOutOfTheFolder: both modules deny what lies elsewhere, whatever leads there. So the
// guest enforces, and files have to be in the program's own folder.
func TestLinkOutOfTheFolder(t *testing.T) {
	for name, p := range programs {
		if !p.profiled {
			continue
		}
		t.Run(name, func(t *testing.T) {
			b := newBench(t, name)
			const elsewhere = "/var/lib/omen-agent/dns"
			item := b.item(false)
			b.must(os.MkdirAll(elsewhere, 0o755))
			b.must(os.WriteFile(elsewhere+"/dns.crt", item.Chain, 0o644))
			b.must(os.WriteFile(elsewhere+"/dns.key", item.Key, 0o640))
			b.run("chown", p.owner, elsewhere+"/dns.key")
			b.must(os.Symlink(elsewhere, p.folder))
			_ = exec.Command("systemctl", "start", p.unit).Run() // it fails, or the program does
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			b.must(wait.Poll(ctx, func(context.Context) error {
				if !denial.MatchString(b.run("dmesg")) {
					return errors.New("nothing is denied")
				}
				return nil
			}))
		})
	}
}

// TestFolderThatIsDenied: a profile like openSUSE's of HAProxy allows the files of one folder,
// and not those below it. That is said before anything restarts.
func TestFolderThatIsDenied(t *testing.T) {
	if os.Getenv(insideKey) != "apparmor" {
		t.Log("SELinux goes by labels, which files get from their folder")
		return
	}
	const profile = "/etc/apparmor.d/local/usr.sbin.named"
	b := newBench(t, "named")
	if d := b.deliver(b.item(false)); d.Err != nil {
		t.Fatal(d.Err)
	}
	b.run("systemctl", "start", b.unit)
	b.must(os.WriteFile(profile, []byte("deny /etc/bind/omen/** r,\n"), 0o644))
	b.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	t.Cleanup(func() {
		b.must(os.WriteFile(profile, nil, 0o644))
		b.run("apparmor_parser", "--replace", "--skip-cache", "/etc/apparmor.d/usr.sbin.named")
	})
	d := b.deliver(b.item(false))
	var denied *service.DeniedError
	if !errors.As(d.Err, &denied) || !strings.Contains(errhint.Of(d.Err), "[certificate.files]") || !d.RolledBack {
		t.Errorf("%v, rolled back %v", d.Err, d.RolledBack)
	}
	b.wantServed()
}

// denial is how both modules tell of one, of a file of ours or on the way to it.
var denial = regexp.MustCompile(`(avc: +denied|apparmor="DENIED").*name="[^"]*(omen|dns\.)`)
