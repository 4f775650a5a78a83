// SPDX-License-Identifier: Apache-2.0

//go:build long

package operator

import (
	"bufio"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/baotest"
	"funlab.casa/omen/internal/testutil/fleettest"
	"funlab.casa/omen/internal/testutil/listenerca"
	"funlab.casa/omen/internal/testutil/must"
)

func writeTempFile(t *testing.T, text any) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	must.OK(t, os.WriteFile(path, fmt.Append(nil, text), 0o600))
	return path
}

// mountExternalCA creates a PKI mount with an intermediate whose root is not in OpenBao. It returns
// the path of a file with that root.
func mountExternalCA(t *testing.T, f *fleettest.Fleet, mount string) string {
	t.Helper()
	f.MountPKI("offline")
	f.Write("sys/mounts/"+mount, map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "43800h"}})
	csr := f.Write(mount+"/intermediate/generate/internal", map[string]any{"common_name": mount, "key_type": "ec"})["csr"]
	signed := f.Write("offline/root/sign-intermediate", map[string]any{"csr": csr, "common_name": mount, "ttl": "43800h"})
	f.Write(mount+"/intermediate/set-signed", map[string]any{"certificate": signed["certificate"]})
	f.Delete("sys/mounts/offline")
	return writeTempFile(t, signed["issuing_ca"])
}

// TestInitFlagsPersistAcrossRuns checks that each flag of "omen init" takes effect on an
// initialized fleet, and stays in effect if later runs omit it.
func TestInitFlagsPersistAcrossRuns(t *testing.T) {
	f := newFleet(t)
	web := f.Enrol("web", "nginx", "web.example.test")
	vendor := writeTempFile(t, f.Read(fleettest.AuthPath + "/config")["virtual_roots"])
	for _, path := range []string{"auth/tpm", "mounts/" + fleettest.PKIPath, "mounts/" + fleettest.ClientsPKIPath} {
		f.Delete("sys/" + path)
	}
	rerunInit := func(options string) openbao.Fleet {
		t.Helper()
		runOmenLine(t, "init -y "+options).expect(0, "Planned changes")
		for _, command := range []string{"init", "init " + options} {
			// This fails if changes are pending, because the prompt cannot be answered.
			runOmenLine(t, command).expect(0)
		}
		bao := connect(t).FindMounts()
		got := bao.Fleet()
		must.OK(t, bao.Err())
		return got
	}
	if first := rerunInit("--address " + getenv(t, "BAO_ADDR")); first.KeylimeClients != nil {
		t.Fatal("there is a CA for Keylime already")
	}
	if got := rerunInit("--keylime"); got.KeylimeClients == nil || got.KeylimeClients.Root == "" {
		t.Errorf("--keylime: %+v", got.KeylimeClients)
	}

	f.Write(fleettest.AuthPath+"/host/web", map[string]any{"tpm_ids": string(web.ID), "roles": fleettest.AuthRole})
	f.Write(rolePath, map[string]any{"pcrs": "0,2,4,7"})
	for _, roots := range []string{otherVendorRoot(t), vendor} {
		wantRejected(t, web, attest.RuleEKCertificate)
		rerunInit("--virtual-roots " + roots)
	}
	rerunInit("--virtual-roots " + otherVendorRoot(t))
	web.Login()

	if got := rerunInit("--pki second"); got.PKI.Path != "second" || f.Read("second_root/cert/ca") == nil {
		t.Errorf("--pki: %+v", got.PKI)
	}
	root := mountExternalCA(t, f, "corporate")
	text, err := os.ReadFile(root)
	must.OK(t, err)
	if got := rerunInit("--pki corporate --pki-root " + root); got.PKI.Path != "corporate" || strings.TrimSpace(got.PKI.Root) != string(text) {
		t.Errorf("--pki-root: %+v", got.PKI)
	}
}

// otherVendorRoot returns the path of a file with the root of a TPM vendor that no host uses.
func otherVendorRoot(t *testing.T) string {
	t.Helper()
	vendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	return writeTempFile(t, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: vendor.Certificate.Raw})))
}

// TestHintsForUninitializedOpenBao follows the hints that unseal a new OpenBao,
// until "omen init" reports the missing plugin directory.
func TestHintsForUninitializedOpenBao(t *testing.T) {
	startUninitializedOpenBao(t)
	runOmenLine(t, "init").after("not initialized")
	initResult := runShell(t, "bao operator init")
	shares := regexp.MustCompile(`Unseal Key \d: (\S+)`).FindAllStringSubmatch(initResult.stdout, 3)
	token := regexp.MustCompile(`Root Token: (\S+)`).FindStringSubmatch(initResult.stdout)
	if token == nil {
		t.Fatal(initResult.stderr)
	}
	setenv(t, "BAO_TOKEN", token[1])
	for i, share := range shares { // each command must suggest unsealing
		runOmenLine(t, []string{"init", "hosts", "init"}[i]).runHint("bao operator unseal", "unseal", "unseal "+share[1]).expect(0)
	}
	runOmenLine(t, "init").expect(1, "no plugin directory", "bao operator unseal, with 3 of the 5 key shares")
}

// startUninitializedOpenBao starts an OpenBao that is not initialized, and points BAO_ADDR to it.
func startUninitializedOpenBao(t *testing.T) {
	t.Helper()
	ca, err := listenerca.New("test")
	must.OK(t, err)
	certificate, key, err := ca.IssueServerCert("bao", nil, []net.IP{net.IPv4(127, 0, 0, 1)})
	must.OK(t, err)
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.OK(t, err)
	must.OK(t, listener.Close())
	address := listener.Addr().String()
	config := fmt.Sprintf("storage \"inmem\" {}\napi_addr = \"https://%s\"\nlistener \"tcp\" {\naddress = %[1]q\ntls_cert_file = %q\ntls_key_file = %q\n}\n",
		address, writeTempFile(t, string(certificate)), writeTempFile(t, string(key)))
	program, err := baotest.FindBao()
	must.OK(t, err)
	bao := exec.CommandContext(t.Context(), program, "server", "-config", writeTempFile(t, config))
	out, err := bao.StdoutPipe()
	must.OK(t, err)
	must.OK(t, bao.Start())
	t.Cleanup(func() { _ = bao.Wait() })
	for lines := bufio.NewScanner(out); !strings.Contains(lines.Text(), "server started"); {
		if !lines.Scan() {
			t.Fatal("OpenBao does not start")
		}
	}
	for name, value := range map[string]string{"BAO_ADDR": "https://" + address, "BAO_CACERT": writeTempFile(t, string(ca.PEM())), "BAO_TOKEN": "none"} {
		setenv(t, name, value)
	}
}
