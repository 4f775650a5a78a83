// SPDX-License-Identifier: Apache-2.0

package e2e_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// baoRead reads path from OpenBao as the administrator. It fails the test if the path does not
// exist.
func (env *testEnv) baoRead(ctx context.Context, t *testing.T, path string) map[string]any {
	t.Helper()
	admin := must.Get(env.Network.Bao.AdminClient(ctx))(t)
	secret := must.Get(admin.Logical().ReadWithContext(ctx, path))(t)
	if secret == nil {
		t.Fatalf("OpenBao has nothing at %s", path)
	}
	return secret.Data
}

// baoWrite writes data to path in OpenBao as the administrator.
func (env *testEnv) baoWrite(ctx context.Context, t *testing.T, path string, data map[string]any) {
	t.Helper()
	must.Get(env.Network.Bao.Write(ctx, path, data))(t)
}

func (env *testEnv) baoDelete(ctx context.Context, t *testing.T, path string) {
	t.Helper()
	admin := must.Get(env.Network.Bao.AdminClient(ctx))(t)
	must.Get(admin.Logical().DeleteWithContext(ctx, path))(t)
}

func deletePKIRole(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	h.env.deleteTemporarily(ctx, t, "pki_int/roles/"+h.Name+".server", func(ctx context.Context) {
		must.OK(t, h.env.Network.Bao.AllowNames(ctx, h.names))
	})
}

// deleteTemporarily deletes path from OpenBao, and calls restore when the test ends.
func (env *testEnv) deleteTemporarily(ctx context.Context, t *testing.T, path string, restore func(context.Context)) {
	t.Helper()
	t.Cleanup(func() { restore(context.WithoutCancel(ctx)) })
	env.baoDelete(ctx, t, path)
}

func deleteEnrolment(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	ids, _ := h.env.baoRead(ctx, t, "auth/tpm/host/"+h.Name)["tpm_ids"].([]any)
	h.env.deleteTemporarily(ctx, t, "auth/tpm/host/"+h.Name, func(ctx context.Context) { h.enrol(ctx, t) })
	// Deleting a host leaves a tombstone for each of its TPMs. Remove them, so that the TPM is
	// simply unknown.
	for _, id := range ids {
		h.env.baoDelete(ctx, t, fmt.Sprintf("auth/tpm/tombstone/%s", id))
	}
}

func deleteHostPolicy(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	h.env.deleteTemporarily(ctx, t, "sys/policies/acl/omen-host-"+h.Name, func(ctx context.Context) {
		must.OK(t, h.env.Network.Bao.AllowNames(ctx, h.names))
	})
}

// setAudiences replaces the audiences of the auth method until the test ends.
func (env *testEnv) setAudiences(ctx context.Context, t *testing.T, list ...string) {
	t.Helper()
	old := env.baoRead(ctx, t, "auth/tpm/config")["audiences"]
	t.Cleanup(func() {
		env.baoWrite(context.WithoutCancel(ctx), t, "auth/tpm/config", map[string]any{"audiences": old})
	})
	env.baoWrite(ctx, t, "auth/tpm/config", map[string]any{"audiences": list})
}

// useExpiredRoot points the host at a PKI mount whose root CA expired an hour ago but still signs.
// It also makes that root the host's trust anchor.
func useExpiredRoot(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	certificate, key := newRootCA(t, "Book of Yesterday", time.Now().Add(-time.Hour))
	h.env.baoWrite(ctx, t, "sys/mounts/pki_old", map[string]any{"type": "pki", "config": map[string]any{"max_lease_ttl": "87600h"}})
	h.env.deleteTemporarily(ctx, t, "sys/policies/acl/omen-host-"+h.Name, func(ctx context.Context) {
		h.env.baoDelete(ctx, t, "sys/mounts/pki_old")
		must.OK(t, h.env.Network.Bao.AllowNames(ctx, h.names))
	})
	h.env.baoWrite(ctx, t, "pki_old/config/ca", map[string]any{"pem_bundle": string(certificate) + string(key)})
	h.env.baoWrite(ctx, t, "pki_old/issuer/default", map[string]any{"leaf_not_after_behavior": "permit"})
	role := h.Name + ".server"
	h.env.baoWrite(ctx, t, "pki_old/roles/"+role, h.env.baoRead(ctx, t, "pki_int/roles/"+role))
	h.env.baoWrite(ctx, t, "sys/policies/acl/omen-host-"+h.Name, map[string]any{
		"policy": `path "pki_old/sign/` + role + `" { capabilities = ["update"] }`,
	})
	h.replaceFile(t, testnet.AnchorFile, certificate)
	h.changeConfig(t, `"pki_int"`, `"pki_old"`)
}

func useWrongAnchor(_ context.Context, t *testing.T, h *testHost) {
	t.Helper()
	certificate, _ := newRootCA(t, "Book of Others", time.Now().Add(time.Hour))
	h.replaceFile(t, testnet.AnchorFile, certificate)
}

func useWrongBaoCA(_ context.Context, t *testing.T, h *testHost) {
	t.Helper()
	certificate, _ := newRootCA(t, "Other server CA", time.Now().Add(time.Hour))
	h.replaceFile(t, testnet.BaoCAFile, certificate)
}

func addOverridingDropIn(_ context.Context, t *testing.T, h *testHost) {
	t.Helper()
	h.replaceFile(t, "/etc/keylime/verifier.conf.d/90-site.conf", []byte("[verifier]\nserver_cert = site.crt\n"))
}

func holdTPMLock(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	holdLock(ctx, t, h.Host, h.TPM.Socket()+".lock")
}

func holdInstallLock(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	holdLock(ctx, t, h.Host, "/var/lib/omen-agent/install.lock")
}

// newRootCA returns the PEM-encoded certificate and key of a self-signed CA that expires at
// notAfter.
func newRootCA(t *testing.T, name string, notAfter time.Time) (certificate, key []byte) {
	t.Helper()
	private := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	template := &x509.Certificate{
		SerialNumber: big.NewInt(7), Subject: pkix.Name{CommonName: name},
		NotBefore: notAfter.Add(-24 * time.Hour), NotAfter: notAfter,
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	der := must.Get(x509.CreateCertificate(rand.Reader, template, template, private.Public(), private))(t)
	raw := must.Get(x509.MarshalPKCS8PrivateKey(private))(t)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: raw})
}

// holdLock starts a process on h that holds an flock on path until the test ends.
func holdLock(ctx context.Context, t *testing.T, h *testnet.Host, path string) {
	t.Helper()
	holder := must.Get(h.Start("/var/log/holder.log", "flock", path, "sleep", "1000"))(t)
	t.Cleanup(func() { must.OK(t, holder.Stop(5*time.Second)) })
	must.OK(t, holder.WaitUntil(ctx, func(ctx context.Context) error {
		result, err := h.Run(ctx, "flock", "--nonblock", path, "true")
		if err == nil && result.Code == 0 {
			err = errors.New("the lock is not held yet")
		}
		return err
	}))
}

// fillStateDisk moves omen-agent's state directory to a small tmpfs and fills it.
func fillStateDisk(ctx context.Context, t *testing.T, h *testHost) {
	t.Helper()
	withShellCommand(`mkdir -p /run/small
mount -t tmpfs -o size=256k,mode=0711 small /run/small
cp -a /var/lib/omen-agent/. /run/small/
mount --move /run/small /var/lib/omen-agent
head -c 1M /dev/zero > /var/lib/omen-agent/filler || true`, `umount /var/lib/omen-agent && rmdir /run/small`)(ctx, t, h)
}

// deleteKeylimeUser removes the user keylime from the host's /etc/passwd until the test ends.
func deleteKeylimeUser(_ context.Context, t *testing.T, h *testHost) {
	t.Helper()
	var remaining []string
	for line := range strings.Lines(string(must.Get(h.ReadFile("/etc/passwd"))(t))) {
		if !strings.HasPrefix(line, "keylime:") {
			remaining = append(remaining, line)
		}
	}
	h.replaceFile(t, "/etc/passwd", []byte(strings.Join(remaining, "")))
}
