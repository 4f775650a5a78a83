// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"software.sslmate.com/src/go-pkcs12"

	"funlab.casa/omen/internal/install/fileset"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/keypair"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testca"
	"funlab.casa/omen/internal/testutil/testtpm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// webItem switches the host's installer to the non-Keylime certificate set "web", and returns an
// item with a newly issued certificate for it.
func (h *testHost) webItem() Item {
	h.t.Helper()
	h.mkdir("etc/web")
	h.mkdir("run")
	h.installer.Set = Set{Name: "web", Folder: "/etc/web/omen"}
	item := Item{Name: "web", Profile: General, Usage: x509.ExtKeyUsageServerAuth, CA: h.ca.RootPEM}
	item.Chain, item.Key = h.ca.Issue(h.t, testca.LeafOptions{Name: "web.test", IPs: []string{"127.0.0.1"}, Usages: testca.ServerUsage()})
	return item
}

const webCurrentDir = "var/lib/omen-agent/web/current"

func TestDamagedRecordOfOriginalIsNamedAndRenewalRepairsIt(t *testing.T) {
	h := newTestHost(t)
	must.OK(t, h.renew(h.webItem()))
	h.write("var/lib/omen-agent/web/found", "", 0o600)
	if _, err := h.installer.Sets(); !strings.Contains(fmt.Sprint(err), "web/found is damaged") || !strings.Contains(errhint.Of(err), "omen-agent renew") {
		t.Errorf("got %v, with the hint %q", err, errhint.Of(err))
	}
	must.OK(t, h.renew(h.webItem()))
	if sets := must.Get(h.installer.Sets())(t); len(sets) != 1 {
		t.Errorf("got the sets %v", sets)
	}
}

// TestSealedKeyFormatsStayOnTmpfs checks that every file that contains a sealed key exists
// only on the tmpfs, has the configured owner and mode, and is recreated by Unseal.
func TestSealedKeyFormatsStayOnTmpfs(t *testing.T) {
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	item := withSealedKey(h.webItem())
	h.write("etc/web/password", "\ufefflet me in\r\n", 0o600) // with a BOM and CRLF, as saved on Windows
	item.Files = Files{
		Certificate: "tls.crt", Key: "tls.key", Combined: "tls.pem", CA: "clients.crt", PKCS12: "tls.p12", PasswordFile: "/etc/web/password",
		Owner: "keylime:tss", KeyMode: 0o640,
	}
	must.OK(t, h.renew(item))
	h.checkFormats(item)
	for _, name := range []string{"tls.key", "tls.pem", "tls.p12", "web.key"} {
		if target, err := os.Readlink(h.path(webCurrentDir + "/" + name)); err != nil || target != "/run/omen-agent/web/gen-000001/"+name {
			t.Errorf("%s: %s, %v", name, target, err)
		}
	}
	for name, content := range h.snapshot("var/lib/omen-agent") {
		if strings.Contains(content, "PRIVATE KEY") {
			t.Errorf("a key on the disk: %s", name)
		}
	}
	h.reboot()
	if names, err := h.installer.Unseal(t.Context(), fakeUnseal); err != nil || len(names) != 1 || names[0] != "web" {
		t.Fatalf("unsealed %v, %v", names, err)
	}
	h.checkFormats(item)
	if damage := must.Get(h.installer.Current())(t).Damage; len(damage) > 0 {
		t.Errorf("damage %v", damage)
	}
	otherItem := h.webItem()
	formats, err := item.Files.Make(h.root, safefs.File{Name: "web.key", Content: otherItem.Key}, otherItem.Chain, nil)
	must.OK(t, err)
	foreign, _ := fileset.Find(formats, "tls.p12")
	for name, content := range map[string]string{"tls.pem": "another", "tls.p12": string(foreign.Content)} {
		must.OK(t, os.WriteFile(h.path("run/omen-agent/web/gen-000001/"+name), []byte(content), 0o640))
		if damage := must.Get(h.installer.Current())(t).Damage; len(damage) != 3 || damage[0].Harm != PlainLost || damage[0].Certificate != "web" {
			t.Errorf("%s: damage %v", name, damage)
		}
		if _, err := h.installer.Unseal(t.Context(), fakeUnseal); err != nil {
			t.Error(err)
		}
		h.checkFormats(item)
	}
	current, err := h.installer.Current()
	must.OK(t, err)
	if len(current.Certificates) != 1 || current.Certificates[0].KeyPlace != KeySealed {
		t.Errorf("status %+v", current.Certificates)
	}
}

func parseChain(t *testing.T, item Item) []*x509.Certificate {
	t.Helper()
	chain, err := keypair.ParseCertificates(item.Chain)
	must.OK(t, err)
	return chain
}

// readStored returns the content and metadata of a file in the current generation. It resolves a
// symlink relative to the test root.
func (h *testHost) readStored(name string) (string, os.FileInfo) {
	h.t.Helper()
	filePath := h.path(webCurrentDir + "/" + name)
	if target, err := os.Readlink(filePath); err == nil {
		filePath = h.path(target)
	}
	content, err := os.ReadFile(filePath)
	must.OK(h.t, err)
	info, err := os.Stat(filePath)
	must.OK(h.t, err)
	return string(content), info
}

func (h *testHost) checkFormats(item Item) {
	h.t.Helper()
	for name, want := range map[string]string{
		"web.crt": string(item.Chain), "tls.crt": string(item.Chain), "web.key": string(item.Key), "tls.key": string(item.Key),
		"tls.pem": string(item.Key) + string(item.Chain), "clients.crt": string(h.ca.Bundle()), "ca.crt": string(h.ca.Bundle()),
	} {
		if got, _ := h.readStored(name); got != want {
			h.t.Errorf("%s is %q", name, got)
		}
	}
	for _, name := range []string{"web.key", "tls.key", "tls.pem", "tls.p12"} {
		_, info := h.readStored(name)
		if stat := info.Sys().(*syscall.Stat_t); info.Mode().Perm() != 0o640 || stat.Uid != serviceUID || stat.Gid != 4713 {
			h.t.Errorf("%s: mode %o of %d:%d", name, info.Mode().Perm(), stat.Uid, stat.Gid)
		}
	}
	content, _ := h.readStored("tls.p12")
	_, leaf, intermediates, err := pkcs12.DecodeChain([]byte(content), "let me in")
	if err != nil || !leaf.Equal(parseChain(h.t, item)[0]) || len(intermediates) != 1 {
		h.t.Errorf("PKCS#12: not the pair, or %d above, %v", len(intermediates), err)
	}
}

// TestOutputFormatsFollowConfiguration checks that a format that is no longer configured is missing
// from the next generation, and that returning to the previous generation restores it.
func TestOutputFormatsFollowConfiguration(t *testing.T) {
	h := newTestHost(t)
	h.installer.Open = fakeUnseal
	item := withSealedKey(h.webItem())
	item.Files.Combined = "one.pem"
	must.OK(t, h.renew(item))
	item.Files.Combined = "two.pem"
	other := item
	other.Chain, other.Key = h.ca.Issue(t, testca.LeafOptions{Name: "web.test", IPs: []string{"127.0.0.1"}, Usages: testca.ServerUsage()})
	must.OK(t, h.renew(withSealedKey(other)))
	if _, err := os.Lstat(h.path(webCurrentDir + "/one.pem")); err == nil {
		t.Error("a format that is no longer configured was carried over")
	}
	if got, _ := h.readStored("two.pem"); got != string(other.Key)+string(other.Chain) {
		t.Errorf("two.pem is %q", got)
	}
	must.OK(t, h.deliver(Order{Installer: h.installer, Items: withoutPEM([]Item{item}), Back: true}).Err)
	if got, _ := h.readStored("one.pem"); got != string(item.Key)+string(item.Chain) {
		t.Errorf("one.pem is %q", got)
	}
	result, err := h.installer.Uninstall(t.Context(), []Item{item})
	must.OK(t, err)
	if left, _ := filepath.Glob(h.path("etc/web/*")); len(left) > 0 || result.Folder != "nothing" {
		t.Errorf("left: %v, %+v", left, result)
	}
}

func TestUninstallWarnsAboutStoppedService(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	h.write("run/words", "ready", 0o644)
	// nohup makes the process ignore SIGHUP. The process is ready once tail prints its first
	// output.
	cmd := exec.Command("nohup", "tail", "-f", h.path("run/words"))
	ready, err := cmd.StdoutPipe()
	must.OK(t, err)
	must.OK(t, cmd.Start())
	_, err = ready.Read(make([]byte, 1))
	must.OK(t, err)
	h.write("run/web.pid", strconv.Itoa(cmd.Process.Pid), 0o644)
	item.Service = Service{Action: ActReload, Signal: "HUP", PIDFile: "/run/web.pid", Program: "tail"}
	renewErr := h.renew(item)
	must.OK(t, cmd.Process.Kill())
	_ = cmd.Wait() // Wait fails because the process was killed
	must.OK(t, renewErr)
	result, err := h.installer.Uninstall(t.Context(), []Item{item})
	must.OK(t, err)
	if len(result.Warnings) != 1 || !strings.Contains(result.Warnings[0], "is stopped; before it starts, make sure that its configuration no longer uses omen-agent's files in /etc/web/omen") {
		t.Errorf("warnings %q", result.Warnings)
	}
}

// TestGeneralServiceUsesTPMResidentKey runs a Go server that loads its certificate and TSS2 key
// file on each handshake, and so needs no reload.
func TestGeneralServiceUsesTPMResidentKey(t *testing.T) {
	h, tpm := newTestHost(t), testtpm.Start(t)
	h.installer.Sign = tpm.Sign
	server := httptest.NewUnstartedServer(http.NotFoundHandler())
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.TLS = &tls.Config{MinVersion: tls.VersionTLS13, GetCertificate: func(hello *tls.ClientHelloInfo) (*tls.Certificate, error) {
		content, err := os.ReadFile(h.path(webCurrentDir + "/web.pem"))
		if err != nil {
			return nil, err
		}
		i := bytes.Index(content, []byte("-----BEGIN CERTIFICATE-----"))
		pair, err := keypair.Parse(content[i:], content[:i])
		if err != nil {
			return nil, err
		}
		return tlsCertificate(hello.Context(), pair, tpm.Sign), nil
	}}
	server.TLS.Certificates = nil
	server.StartTLS()
	server.TLS.Certificates = nil
	t.Cleanup(server.Close)
	item := h.webItem()
	item.Files, item.Service = Files{Combined: "web.pem"}, Service{Action: ActNone, Probe: server.Listener.Addr().String()}
	for range 2 {
		item = h.withTPMKey(item, tpm)
		must.OK(t, h.renew(item))
	}
	if got := h.read(webCurrentDir + "/web.pem"); got != string(item.Key)+string(item.Chain) {
		t.Errorf("combined: %q", got)
	}
	for _, finding := range h.installer.Verify(t.Context(), []Item{item}) {
		if finding.Err != nil {
			t.Errorf("%s: %v", finding.Check, finding.Err)
		}
	}
	current, err := h.installer.Current()
	must.OK(t, err)
	if tpm.SignCount == 0 || current.Certificates[0].KeyPlace != KeyInTPM {
		t.Errorf("%d signatures by the TPM, key in %s", tpm.SignCount, current.Certificates[0].KeyPlace)
	}
}

func TestGeneralProfileValidation(t *testing.T) {
	h := newTestHost(t)
	web, registrar := h.webItem(), h.item("registrar", keylime.Registrar)
	for name, items := range map[string][]Item{"with Keylime items": {registrar, web}} {
		if err := h.renew(items...); err == nil {
			t.Errorf("%s: installed", name)
		}
	}
	h.installer.Set = Set{}
	if err := h.renew(web); err == nil {
		t.Error("installed as Keylime's")
	}
	h.installer.Set = Set{Name: "web", Folder: "/etc/web/omen"}
	web.Usage = x509.ExtKeyUsageClientAuth
	if err := h.renew(web); err == nil {
		t.Error("a server's certificate installed as a client's")
	}
	web.Usage = x509.ExtKeyUsageAny
	if err := h.renew(web); err == nil {
		t.Error("installed for any usage")
	}
	if left, _ := filepath.Glob(h.path("etc/web/*")); len(left) > 0 {
		t.Errorf("left: %v", left)
	}
}

// /etc/ssl exists only once a package needs it, so the installation must create it. It must not
// create the configuration directory of a program that is not installed.
func TestInstallWithMissingParentDirectories(t *testing.T) {
	h := newTestHost(t)
	web := h.webItem()
	must.OK(t, os.Remove(h.path("etc/ssl")))
	h.installer.Set.Folder = "/etc/wbe/omen/web"
	if err := h.renew(web); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("got %v", err)
	}
	h.installer.Set.Folder = "/etc/ssl/omen/web"
	must.OK(t, h.renew(web))
}

// TestInvalidPKCS12PasswordFileIsRejected covers a password file that other users can read, that is
// empty, or that has several lines.
func TestInvalidPKCS12PasswordFileIsRejected(t *testing.T) {
	h := newTestHost(t)
	item := h.webItem()
	item.Files = Files{PKCS12: "web.p12", PasswordFile: "/etc/web/password"}
	for content, mode := range map[string]os.FileMode{"secret\n": 0o644, "": 0o600, "two\nlines\n": 0o600} {
		h.write("etc/web/password", content, mode)
		if err := h.renew(item); err == nil || strings.Contains(err.Error(), "secret") {
			t.Errorf("%q %o: %v", content, mode, err)
		}
	}
}
