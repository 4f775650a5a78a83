// SPDX-License-Identifier: Apache-2.0

//go:build long

package enrolment

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/operator/ekservice"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A fakeVendorService is a local server that replaces the EK certificate services of AMD and Intel.
type fakeVendorService struct {
	response atomic.Pointer[[]byte] // response body, or nil for HTTP 404
	requests atomic.Int32
	lastURL  atomic.Value
}

func (v *fakeVendorService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	v.requests.Add(1)
	v.lastURL.Store("https://" + r.Host + r.RequestURI)
	if response := v.response.Load(); response != nil {
		_, _ = w.Write(*response)
		return
	}
	http.NotFound(w, r)
}

// startVendorService adds the vendors' names to /etc/hosts of the operator's machine, and makes
// the operator's shell trust the server.
func (e *testEnv) startVendorService() *fakeVendorService {
	e.Helper()
	e.runAsOperator(0, "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout service.key -out service.pem -subj /CN=service "+
		"-addext subjectAltName=DNS:"+ekservice.AMDHost+",DNS:"+ekservice.IntelHost)
	home := e.network.Bao.Host.RootDir() + testnet.OperatorHome
	certificate, err := tls.LoadX509KeyPair(home+"/service.pem", home+"/service.key")
	must.OK(e.T, err)
	listener, err := new(net.ListenConfig).Listen(e.Context(), "tcp", testnet.SpireIP+":443")
	must.OK(e.T, err)
	v := new(fakeVendorService)
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: v}, TLS: &tls.Config{Certificates: []tls.Certificate{certificate}}}
	server.StartTLS()
	e.Cleanup(server.Close)
	e.runAsOperator(0, fmt.Sprintf("echo %s %s %s >>/etc/hosts", testnet.SpireIP, ekservice.AMDHost, ekservice.IntelHost))
	e.runAsOperator(0, "echo export SSL_CERT_FILE=$PWD/service.pem >>.profile")
	return v
}

// ekCertificate returns the certificate that a host's TPM stores.
func (e *testEnv) ekCertificate(h *testnet.Host) []byte {
	e.Helper()
	result, err := h.MustRun(e.Context(), "omen-agent", "identity", "--output", "json", "--device", h.TPM.Device())
	must.OK(e.T, err)
	var identity struct {
		Certificate []byte `json:"ek_certificate"`
	}
	must.OK(e.T, json.Unmarshal([]byte(result.Stdout), &identity))
	return identity.Certificate
}

func TestApplyDownloadsEKCertificateFromAMD(t *testing.T) {
	e := newTestEnv(t)
	service := e.startVendorService()
	ownCertificate := e.ekCertificate(e.host)
	e.removeEKCertificates()
	e.setManufacturer("AMD\x00")

	e.runAsOperator(10, "omen plan", "offers to download it from "+ekservice.AMDHost)
	declinedOutput := e.runAsOperator(1, `printf 'y\nn\n' | script -qec 'stty cols 500; omen apply' /dev/null`, "Download?", "was not confirmed")
	address := e.find(`https://ftpm.amd.com/pki/aia/[0-9A-F]{32}`, declinedOutput)
	if n := service.requests.Load(); n > 0 {
		t.Fatalf("%d requests without the operator's consent", n)
	}
	e.find(admitPattern, e.runAsOperator(1, "omen apply --yes", "the vendor has no certificate for this TPM"))

	otherHostCert := e.ekCertificate(e.network.Bao.Host)
	service.response.Store(&otherHostCert)
	e.runAsOperator(1, "omen apply --yes", "it is for another TPM")
	e.runOnHost(5, "omen-agent set-ek-certificate "+base64.StdEncoding.EncodeToString(otherHostCert), "does not match its certificate")

	parsed, err := x509.ParseCertificate(ownCertificate)
	must.OK(t, err)
	unknownVendor, err := attacker.NewVendor(attacker.P256)
	must.OK(t, err)
	untrustedCert, err := unknownVendor.Certify(parsed.PublicKey, func(*x509.Certificate) {})
	must.OK(t, err)
	service.response.Store(&untrustedCert)
	e.runAsOperator(1, "omen apply --yes", "was not installed", "missing issuer")
	e.wantNotEnrolled()

	service.response.Store(&ownCertificate)
	e.runAsOperator(0, `printf 'y\ny\n' | script -qec 'stty cols 500; omen apply' /dev/null`, "will download it from "+address)
	if got := service.lastURL.Load(); got != address {
		t.Errorf("requested %s, but the plan named %s", got, address)
	}
	before := service.requests.Load()
	e.wantEnrolled("virtual")
	e.runAsOperator(0, "omen apply --yes web5")
	if n := service.requests.Load() - before; n > 0 {
		t.Errorf("%d more requests after the enrolment", n)
	}
	e.runOnHost(1, "omen-agent set-ek-certificate none", "already sets ek_certificate")
}

// In this test, the host joins while its TPM still stores an EK certificate. A simulated firmware
// update then deletes that certificate.
func TestApplyDownloadsIntelEKCertificate(t *testing.T) {
	e := newTestEnv(t)
	service := e.startVendorService()
	response := fmt.Appendf(nil, `{"pubhash":"","certificate":%q}`, url.QueryEscape(base64.URLEncoding.EncodeToString(e.ekCertificate(e.host))))
	service.response.Store(&response)
	e.setManufacturer("INTC")
	if output := e.runAsOperator(0, "omen apply --yes"); strings.Contains(output, ekservice.IntelHost) || service.requests.Load() > 0 {
		t.Error("a TPM that has a certificate caused a download")
	}
	e.removeEKCertificates()
	e.runAsOperator(0, "omen apply --yes web5", "will download it from https://ekop.intel.com/ekcertservice/")
	e.wantEnrolled("virtual")
}
