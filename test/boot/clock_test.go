// SPDX-License-Identifier: Apache-2.0

//go:build long

package boot_test

import (
	"bytes"
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/debian"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// clockSkew is the time from the start of a boot until the installed certificate becomes valid.
const clockSkew = 50 * time.Second

// TestBootWaitsUntilCertificateIsValid boots a host whose clock is earlier than its certificate's
// NotBefore. A container shares the real clock, so the test installs a future-dated certificate
// instead of setting the clock. The agent must not log in while it waits, because a newly issued
// certificate would not be valid yet either.
func TestBootWaitsUntilCertificateIsValid(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 40*time.Minute)
	t.Cleanup(cancel)
	h := newTestHost(ctx, t)
	h.certs[0].Key = "file"
	h.writeKeylimeConfig("")
	h.powerCycle()
	h.WaitUntilServed()
	// Renew once, so that the agent derives the installation time from the files instead of the
	// certificates.
	h.Output("omen-agent", "renew")
	h.WaitUntilServed()

	t.Log("services are delayed until the certificate is valid")
	logins := h.countLogins()
	validFrom := h.bootWithFutureCertificate()
	h.WaitForJournal(debian.AgentService, "waiting for the clock to be set: it shows ")
	if status := h.UnitProperty(debian.AgentService, "StatusText"); !strings.HasPrefix(status, "waiting for the clock") {
		t.Errorf("unexpected StatusText %q", status)
	}
	if state := h.UnitProperty(debian.KeylimeAgentService, "ActiveState"); state == "active" {
		t.Error("the service started before the certificate was valid")
	}
	h.WaitForJournal(debian.AgentService, "certificates are installed")
	must.OK(h.T, wait.Poll(ctx, func(context.Context) error { return h.checkKeylimeAgentActive() }))
	if started := h.unitStartTime(debian.KeylimeAgentService); started.Before(validFrom) || started.After(validFrom.Add(15*time.Second)) {
		t.Errorf("the service started %s after the certificate became valid", started.Sub(validFrom))
	}
	h.WaitUntilServed()
	h.CheckKeylimeStartCount(1)
	if newLogins := h.countLogins() - logins; newLogins != 0 {
		t.Errorf("%d logins", newLogins)
	}

	t.Log("services wait only for [boot] hold, and the agent resumes once the certificate is valid")
	h.writeKeylimeConfig("[boot]\nhold = \"15s\"\n")
	validFrom = h.bootWithFutureCertificate()
	h.WaitForJournal(debian.AgentService, "[boot] hold has elapsed")
	if remaining := time.Until(validFrom); remaining < 0 {
		t.Errorf("the hold elapsed %s after the certificate became valid", -remaining)
	}
	h.WaitForJournal(debian.AgentService, "; next renewal at ")
	if remaining := time.Until(validFrom); remaining > 0 {
		t.Errorf("the agent resumed %s before the certificate became valid", remaining)
	}
	early := h.WaitUntilServed()
	h.CheckKeylimeStartCount(1)
	h.Output("omen-agent", "renew")
	if h.WaitUntilServed().Equal(early) {
		t.Error("the certificate was not renewed")
	}
}

// bootWithFutureCertificate powers the host off, installs a future-dated certificate, and starts to
// boot. It returns the certificate's NotBefore.
func (h *testHost) bootWithFutureCertificate() time.Time {
	h.T.Helper()
	template := h.InstalledCertificate()
	must.OK(h.T, h.container.PowerOff())
	must.OK(h.T, h.Env.Auth.TPM.Reboot())
	validFrom := time.Now().Add(clockSkew).Truncate(time.Second)
	certificate, key := h.issueValidFrom(validFrom, template)
	h.replaceInstalledKeyPair(certificate, key)
	must.OK(h.T, h.container.StartBoot())
	must.OK(h.T, wait.Poll(h.Context, func(context.Context) error { return h.container.FindLeader() }))
	return validFrom
}

// issueValidFrom requests a certificate with the names of template and the given NotBefore. It uses
// pki/issue, which also generates the key, because pki/sign ignores not_before.
func (h *testHost) issueValidFrom(notBefore time.Time, template *x509.Certificate) (certificate, key []byte) {
	h.T.Helper()
	var addresses []string
	for _, ip := range template.IPAddresses {
		addresses = append(addresses, ip.String())
	}
	_, err := h.Env.Network.Bao.Write(h.Context, "pki_int/roles/early", map[string]any{
		"allow_any_name": true, "server_flag": true, "client_flag": false, "key_type": "ec", "key_bits": 256,
		"key_usage": []string{"DigitalSignature"}, "not_before_bound": "permit",
	})
	must.OK(h.T, err)
	response, err := h.Env.Network.Bao.Write(h.Context, "pki_int/issue/early", map[string]any{
		"common_name": template.Subject.CommonName, "alt_names": strings.Join(template.DNSNames, ","), "ip_sans": strings.Join(addresses, ","),
		"not_before": notBefore.UTC().Format(time.RFC3339), "ttl": "24h", "private_key_format": "pkcs8",
	})
	must.OK(h.T, err)
	certificate = []byte(response.Data["certificate"].(string) + "\n")
	key = []byte(response.Data["private_key"].(string) + "\n")
	block, _ := pem.Decode(certificate)
	leaf, err := x509.ParseCertificate(block.Bytes)
	must.OK(h.T, err)
	if !leaf.NotBefore.Equal(notBefore) {
		h.T.Fatalf("NotBefore is %s, want %s", leaf.NotBefore, notBefore)
	}
	return certificate, key
}

// replaceInstalledKeyPair overwrites the leaf certificate and key, both in the current generation and
// in the live directory. It also updates the manifest, so that the agent treats the files as its
// own.
func (h *testHost) replaceInstalledKeyPair(leaf, key []byte) {
	h.T.Helper()
	storeDir := filepath.Join(h.container.RootDir(), "var/lib/omen-agent/keylime")
	current, err := os.Readlink(filepath.Join(storeDir, "current"))
	must.OK(h.T, err)
	chain, err := os.ReadFile(filepath.Join(storeDir, current, "agent.crt"))
	must.OK(h.T, err)
	_, intermediates := pem.Decode(chain)
	manifestPath := filepath.Join(storeDir, current, ".omen-manifest")
	manifest, err := os.ReadFile(manifestPath)
	must.OK(h.T, err)
	for name, content := range map[string][]byte{"agent.crt": append(leaf, intermediates...), "agent.key": key} {
		file := filepath.Join(storeDir, current, name)
		before, err := os.ReadFile(file)
		must.OK(h.T, err)
		if !bytes.Contains(manifest, hexSHA256(before)) {
			h.T.Fatalf("the manifest does not have %s:\n%s", name, manifest)
		}
		manifest = bytes.Replace(manifest, hexSHA256(before), hexSHA256(content), 1)
		for _, file := range []string{file, filepath.Join(h.liveDir(), name)} {
			must.OK(h.T, os.WriteFile(file, content, 0o600)) // the existing owner and mode are kept
		}
	}
	must.OK(h.T, os.WriteFile(manifestPath, manifest, 0o600))
}

func hexSHA256(content []byte) []byte {
	sum := sha256.Sum256(content)
	return []byte(hex.EncodeToString(sum[:]))
}

// countLogins returns the number of TPM login entries in OpenBao's audit log.
func (h *testHost) countLogins() int {
	h.T.Helper()
	text, err := h.Env.Network.Bao.Host.ReadFile(testnet.BaoAuditLog)
	must.OK(h.T, err)
	return strings.Count(string(text), `"path":"auth/tpm/login"`)
}

// unitStartTime returns the time at which the unit's main process last started.
func (h *testHost) unitStartTime(unit string) time.Time {
	h.T.Helper()
	text := h.Output("systemctl", "show", "--timestamp=unix", "--value", "--property=ExecMainStartTimestamp", unit)
	seconds, err := strconv.ParseInt(strings.TrimPrefix(text, "@"), 10, 64)
	must.OK(h.T, err)
	return time.Unix(seconds, 0)
}

// checkKeylimeAgentActive returns an error unless the Keylime agent's unit is active.
func (h *testHost) checkKeylimeAgentActive() error {
	if state := h.UnitProperty(debian.KeylimeAgentService, "ActiveState"); state != "active" {
		return errors.New(debian.KeylimeAgentService + " is " + state)
	}
	return nil
}
