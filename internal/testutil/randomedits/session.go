// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"regexp"
	"strings"

	"funlab.casa/omen/internal/testutil/must"
)

// A session sends requests from a host to OpenBao, with the token of the host's own TPM login.
type session struct {
	*run
	host *host
}

// tokenHeader is a file on the host, which keeps the token out of arguments and logs.
const tokenHeader = "/run/observer-token"

// logIn returns a session, or the rule by which OpenBao has refused the host. The host's omen-agent
// logs in, so the plugin sees the same attestation key and counters as in a renewal.
func (r *run) logIn(h *host) (s session, refusal string) { return r.logInWith(h, loginCommand) }

const loginCommand = "omen-agent login --print"

// logInWithoutKey is like logIn, for a process that can use the TPM, but cannot read the login key.
func (r *run) logInWithoutKey(h *host) (s session, refusal string) {
	return r.logInWith(h, `unshare --mount sh -ec '[ ! -e $0 ] || mount --bind /dev/null $0; `+loginCommand+`' /etc/omen-agent/login.key`)
}

func (r *run) logInWith(h *host, command string) (s session, refusal string) {
	output, ok := h.Shell("umask 077; { printf 'X-Vault-Token: '; timeout 60 " + command + "; } >" + tokenHeader)
	if ok {
		return session{r, h}, ""
	}
	match := regexp.MustCompile(`error: .* refused: ([a-z-]+)`).FindStringSubmatch(output)
	if match == nil {
		r.t.Fatalf("the login of %s has failed without a refusal:\n%s", h.Name, output)
	}
	return session{}, match[1]
}

func (r *run) readTPMID(h *host) string {
	var identity struct {
		ID string `json:"tpm_id"`
	}
	r.decode(r.must(h.Shell, "omen-agent identity --json"), &identity)
	return identity.ID
}

// request returns the data of OpenBao's response, or nil if the host's policy or role forbids the
// request. Any other error ends the test, because it does not prove a withdrawal.
func (s session) request(path, curlFlags string) map[string]any {
	output := s.must(s.host.Shell, fmt.Sprintf("curl -sS --max-time 60 --cacert /etc/omen-agent/joined/openbao-ca.pem -H @%s -H 'X-Vault-Namespace: %s' %s %s/v1/%s",
		tokenHeader, s.Namespace, curlFlags, s.Server, path))
	var response struct {
		Data   map[string]any `json:"data"`
		Errors []string       `json:"errors"`
	}
	s.decode(output, &response)
	isForbidden := regexp.MustCompile(`permission denied|unknown role|not allowed by this role`).MatchString(strings.Join(response.Errors, " "))
	if response.Data == nil && !isForbidden {
		s.t.Fatalf("%s has requested %s, and got: %s", s.host.Name, path, output)
	}
	return response.Data
}

// sign returns a certificate with the longest lifetime that the profile's role allows, or nil.
func (s session) sign(profile, name string) *x509.Certificate {
	key := must.Get(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(s.t)
	csr := must.Get(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{Subject: pkix.Name{CommonName: name}}, key))(s.t)
	body := must.Get(json.Marshal(map[string]string{
		"csr": string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: csr})),
		"ttl": "100h", // OpenBao shortens this to the role's limit
	}))(s.t)
	data := s.request("pki_int/sign/"+s.host.Name+"."+profile, "-d '"+string(body)+"'")
	if data == nil {
		return nil
	}
	signed := s.parseCertificates(fmt.Sprint(data["certificate"]))[0]
	s.host.held[serialOf(signed)] = signed
	return signed
}

// secretPaths returns the paths below kv/data at which a host looks for a secret.
func secretPaths(h *host, secret string) []string {
	return []string{"hosts/" + h.Name + "/" + secret, "shared/" + secret}
}

func (s session) readablePaths(secret string) (paths []string) {
	for _, path := range secretPaths(s.host, secret) {
		if s.request("kv/data/"+path, "") != nil {
			paths = append(paths, path)
		}
	}
	return paths
}
