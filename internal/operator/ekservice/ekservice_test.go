// SPDX-License-Identifier: Apache-2.0

package ekservice

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/stall"
)

func readPEM(t testing.TB, file string) []byte {
	t.Helper()
	text, err := os.ReadFile(file)
	must.OK(t, err)
	block, _ := pem.Decode(text)
	if block == nil {
		t.Fatalf("%s is not PEM", file)
	}
	return block.Bytes
}

func newRequest(t *testing.T, manufacturer, key string) *Request {
	t.Helper()
	r, err := NewRequest(manufacturer, readPEM(t, "testdata/"+key+".pem"))
	must.OK(t, err)
	return r
}

// intelCertPath is the certificate that Intel has issued for testdata/intel-rsa.pem.
const intelCertPath = "../../../attest/vendors/testdata/intel-rsa.pem"

func intelResponse(der []byte) []byte {
	return fmt.Appendf(nil, `{"pubhash":"x","certificate":%q}`, url.QueryEscape(base64.URLEncoding.EncodeToString(der)))
}

func TestAddressesMatchGoAttestation(t *testing.T) {
	for want, r := range map[string]*Request{
		"https://ftpm.amd.com/pki/aia/D027B3CE6A9B6B56846D2B9935884A88":                       newRequest(t, "AMD", "amd-rsa"),
		"https://ekop.intel.com/ekcertservice/WVEG2rRwkQ7m3RpXlUphgo6Y2HLxl18h6ZZkkOAdnBE%3D": newRequest(t, "INTC", "intel-rsa"),
	} {
		if r.URL() != want {
			t.Errorf("%s, want %s", r.URL(), want)
		}
	}
}

func TestNewRequestRejectsUnsupportedInput(t *testing.T) {
	key := readPEM(t, "testdata/amd-rsa.pem")
	for _, manufacturer := range []string{"", "IBM", "amd", "https://example.test/"} {
		if _, err := NewRequest(manufacturer, key); !errors.Is(err, ErrNoService) {
			t.Errorf("%q: %v", manufacturer, err)
		}
	}
	otherExponent := bytes.Clone(key)
	otherExponent[len(key)-1] = 3
	for _, bad := range [][]byte{nil, key[:100], otherExponent} {
		if r, err := NewRequest("AMD", bad); err == nil {
			t.Errorf("a key of %d bytes gives %s", len(bad), r.URL())
		}
	}
}

// localTransport returns a transport that sends every request to a local TLS server, regardless of
// the URL.
func localTransport(t *testing.T, handler http.HandlerFunc) *http.Transport {
	t.Helper()
	server := httptest.NewTLSServer(handler)
	t.Cleanup(server.Close)
	config := server.Client().Transport.(*http.Transport).TLSClientConfig.Clone()
	config.ServerName = "example.com" // the name in httptest's certificate
	return &http.Transport{TLSClientConfig: config, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Listener.Addr().String())
	}}
}

func TestDownloadDecodesVendorResponses(t *testing.T) {
	want := readPEM(t, intelCertPath)
	for manufacturer, body := range map[string][]byte{"INTC": intelResponse(want), "AMD": append(bytes.Clone(want), 0, 0)} {
		r := newRequest(t, manufacturer, "intel-rsa")
		transport := localTransport(t, func(w http.ResponseWriter, got *http.Request) {
			if address := "https://" + got.Host + got.RequestURI; address != r.URL() {
				t.Errorf("requested %s, want %s", address, r.URL())
			}
			_, _ = w.Write(body)
		})
		got, err := r.do(t.Context(), transport, time.Minute)
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%s: %d bytes, %v", manufacturer, len(got), err)
		}
	}
}

func TestDownloadRejectsBadResponses(t *testing.T) {
	body := func(content []byte) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(content) }
	}
	for want, handler := range map[string]http.HandlerFunc{
		"no certificate for this TPM": http.NotFound,
		"HTTP 403: blocked":           func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "blocked", http.StatusForbidden) },
		"HTTP 500":                    func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusInternalServerError) },
		"not followed": func(w http.ResponseWriter, r *http.Request) {
			if r.Host != AMDHost {
				t.Errorf("followed the redirect to %s", r.Host)
			}
			http.Redirect(w, r, "https://other.example.test/", http.StatusFound)
		},
		"response is longer":    body(make([]byte, maxResponseSize+1)),
		"certificate is longer": body(append([]byte{0x30, 0x82, 0x20, 0x00}, make([]byte, 0x2000)...)),
		"not a certificate":     body([]byte("<html>maintenance</html>")),
	} {
		r := newRequest(t, "AMD", "amd-rsa")
		_, err := r.do(t.Context(), localTransport(t, handler), time.Minute)
		if err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), r.URL()) {
			t.Errorf("%v, want %q and the address", err, want)
		}
	}
}

func TestDownloadTimesOutOnStalledBody(t *testing.T) {
	transport := localTransport(t, func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()
		stall.Handler(w, r)
	})
	_, err := newRequest(t, "AMD", "amd-rsa").do(t.Context(), transport, 200*time.Millisecond)
	if timeout, ok := errors.AsType[net.Error](err); !ok || !timeout.Timeout() {
		t.Errorf("%v, want a timeout", err)
	}
}

func TestDownloadVerifiesServerCertificate(t *testing.T) {
	transport := localTransport(t, func(http.ResponseWriter, *http.Request) { t.Error("the request was sent") })
	transport.TLSClientConfig.ServerName = ""
	_, err := newRequest(t, "AMD", "amd-rsa").do(t.Context(), transport, time.Minute)
	if !errors.As(err, new(x509.HostnameError)) {
		t.Errorf("%v, want a name mismatch", err)
	}
}

func FuzzDecode(f *testing.F) {
	der := readPEM(f, intelCertPath)
	f.Add(der)
	f.Add(intelResponse(der))
	f.Add([]byte(`{"certificate":"%"}`))
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, decode := range []func([]byte) ([]byte, error){decodeDER, decodeIntel} {
			if der, err := decode(body); err == nil && (len(der) == 0 || len(der) > attest.MaxCertificate) {
				t.Errorf("accepted a certificate of %d bytes", len(der))
			}
		}
	})
}
