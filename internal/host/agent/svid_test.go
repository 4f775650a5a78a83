// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"math/big"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/workload"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/testutil/installtest"
	"funlab.casa/omen/internal/testutil/must"
)

const webID = "spiffe://funlab.casa/web"

// newWebInstallItem returns an install item for a certificate with the given SPIFFE ID, signed by a new
// CA.
func newWebInstallItem(t *testing.T, id string) install.Item {
	t.Helper()
	rootKey := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	uri := must.Get(url.Parse(id))(t)
	root := &x509.Certificate{
		SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: "book"}, NotBefore: time.Now().Add(-time.Hour),
		NotAfter: time.Now().Add(time.Hour), IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	leaf := &x509.Certificate{
		SerialNumber: big.NewInt(time.Now().UnixNano()), Subject: pkix.Name{CommonName: "web"}, DNSNames: []string{"web"}, NotBefore: root.NotBefore, NotAfter: root.NotAfter,
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}, URIs: []*url.URL{uri},
	}
	rootDER := must.Get(x509.CreateCertificate(rand.Reader, root, root, rootKey.Public(), rootKey))(t)
	leafDER := must.Get(x509.CreateCertificate(rand.Reader, leaf, root, key.Public(), rootKey))(t)
	keyDER := must.Get(x509.MarshalPKCS8PrivateKey(key))(t)
	text := func(kind string, der []byte) []byte { return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}) }
	return install.Item{Name: "web", Profile: install.General, Usage: x509.ExtKeyUsageServerAuth,
		Chain: text("CERTIFICATE", leafDER), Key: text("PRIVATE KEY", keyDER), CA: text("CERTIFICATE", rootDER)}
}

// newWorkloadAgent returns an agent that serves the certificate "web" through the Workload API.
func newWorkloadAgent(t *testing.T, users ...config.User) (a *Agent, installer *install.Installer) {
	t.Helper()
	a, root := newAgentWithThreeSets(t)
	writeFileWithParents(t, filepath.Join(root, "etc/passwd"), "root:x:0:0:root:/root:/bin/sh\nwww:x:4711:4711::/:/bin/false\n")
	a.config.Certificates[1].URI = webID
	a.config.WorkloadAPI = config.WorkloadAPI{Socket: "/run/omen-agent/workload.sock", Certificate: "web", Users: users}
	return a, a.sets()[1].installer
}

func TestWorkloadAPIServesOnlyVerifiedSVID(t *testing.T) {
	a, installer := newWorkloadAgent(t, "www")
	settings := a.WorkloadAPI()
	wantUnavailable := func(wantErr string) {
		t.Helper()
		_, err := settings.SVID()
		var unavailable *workload.UnavailableError
		if !errors.As(err, &unavailable) || !strings.Contains(unavailable.Message, wantErr) {
			t.Errorf("%v, %+v", err, unavailable)
		}
	}
	wantUnavailable("not installed")
	item := newWebInstallItem(t, webID)
	must.OK(t, installtest.Install(t, installer, item))
	got, err := settings.SVID()
	must.OK(t, err)
	leaf, _ := pem.Decode(item.Chain)
	key, _ := pem.Decode(item.Key)
	root, _ := pem.Decode(item.CA)
	if got.ID != webID || got.TrustDomain != "spiffe://funlab.casa" || string(got.Chain[0]) != string(leaf.Bytes) ||
		string(got.Key()) != string(key.Bytes) || len(got.Bundle) != 1 || string(got.Bundle[0]) != string(root.Bytes) || time.Until(got.NotAfter) > time.Hour {
		t.Errorf("%+v", got)
	}
	installtest.RollBack(t, installer, func() { wantUnavailable("not verified") }, newWebInstallItem(t, webID))
	must.OK(t, installtest.Install(t, installer, newWebInstallItem(t, "spiffe://funlab.casa/other")))
	wantUnavailable("not been renewed")

	a.config.WorkloadAPI = config.WorkloadAPI{}
	if a.WorkloadAPI() != nil {
		t.Error("something is served that is not configured")
	}
}

// The root user gets no special treatment, and an unknown user name must not match any UID.
func TestWorkloadAPIAllowsOnlyListedUsers(t *testing.T) {
	a, _ := newWorkloadAgent(t, "www", "998", "ghost")
	allowed := a.WorkloadAPI().Allowed
	for uid, want := range map[uint32]bool{4711: true, 998: true, 0: false, 4712: false, 65534: false, 1<<32 - 1: false} {
		if allowed(uid) != want {
			t.Errorf("user %d: %t", uid, !want)
		}
	}
	if unknown := a.UnknownUsers(); len(unknown) != 1 || unknown[0] != "ghost" {
		t.Errorf("%v", unknown)
	}
	writeFileWithParents(t, filepath.Join(a.root(), "etc/passwd"), "ghost:x:5000:5000::/:/bin/false\n") // add user ghost and remove user www
	if !allowed(5000) || allowed(4711) || len(a.UnknownUsers()) != 1 {
		t.Error("user lookups are cached")
	}
	must.OK(t, os.Remove(filepath.Join(a.root(), "etc/passwd")))
	if allowed(0) || allowed(5000) {
		t.Error("a user is allowed without /etc/passwd")
	}
}
