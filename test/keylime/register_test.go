// SPDX-License-Identifier: Apache-2.0

package keylime_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

// Where the two services have their agents.
const (
	verifier  = "https://" + testnet.SpireIP + ":8881/v2.6/agents/"
	registrar = "https://" + testnet.SpireIP + ":8891/v2.6/agents/"
)

// call sends a request as the tenant, wants it to succeed, and decodes its results.
func (l *lab) call(ctx context.Context, t *testing.T, method, url string, body, results any) {
	t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(append(l.World.IntermediatePEM(), '\n'))
	secured := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: roots, Certificates: []tls.Certificate{must.Get(l.Spire.Pair("tenant"))(t)}}
	var text []byte
	if body != nil {
		text = must.Get(json.Marshal(body))(t)
	}
	request := must.Get(http.NewRequestWithContext(ctx, method, url, bytes.NewReader(text)))(t)
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	response, err := (&http.Client{Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: secured}}).Do(request)
	must.OK(t, err)
	defer response.Body.Close()
	if text = must.Get(io.ReadAll(response.Body))(t); response.StatusCode > http.StatusAccepted {
		t.Fatalf("%s %s: %s", method, url, text)
	}
	must.OK(t, json.Unmarshal(text, &struct{ Results any }{results}))
}

// primary makes a key in the endorsement hierarchy. The caller flushes it.
func primary(t *testing.T, device *tpmsim.TPM, template tpm2.TPMTPublic) *tpm2.CreatePrimaryResponse {
	t.Helper()
	return must.Get(tpm2.CreatePrimary{PrimaryHandle: tpm2.TPMRHEndorsement, InPublic: tpm2.New2B(template)}.Execute(device))(t)
}

// idOf returns the ID of a TPM by its RSA endorsement key.
func idOf(t *testing.T, device *tpmsim.TPM) string {
	t.Helper()
	ek := primary(t, device, tpm2.RSAEKTemplate)
	must.OK(t, device.Flush(ek.ObjectHandle))
	key := must.Get(tpm2.Pub(*must.Get(ek.OutPublic.Contents())(t)))(t)
	return fmt.Sprintf("sha256-%x", sha256.Sum256(must.Get(x509.MarshalPKIXPublicKey(key))(t)))
}

// enrolWithAgent makes a TPM that OpenBao and the registrar know under one name.
func (l *lab) enrolWithAgent(ctx context.Context, t *testing.T, name string) {
	t.Helper()
	device := must.Get(must.Get(tpmsim.TestCA(t).Manufacture(name))(t).Start(tpmsim.Options{}))(t)
	defer func() { must.OK(t, device.Stop()) }()
	must.Get(l.World.Bao.Write(ctx, "auth/tpm/host/"+name, map[string]any{"tpm_ids": idOf(t, device), "roles": testnet.AgentRole}))(t)
	l.register(ctx, t, name, device, true)
}

// register does with the registrar what an agent does. One that has only the public part of the
// endorsement key cannot activate its registration.
func (l *lab) register(ctx context.Context, t *testing.T, agent string, device *tpmsim.TPM, activate bool) {
	t.Helper()
	id := idOf(t, device)
	ek, ak := primary(t, device, tpm2.RSAEKTemplate), primary(t, device, akTemplate())
	defer func() { must.OK(t, device.Flush(ek.ObjectHandle, ak.ObjectHandle)) }()
	var challenge struct{ Blob []byte }
	l.call(ctx, t, http.MethodPost, registrar+agent, map[string]any{"ek_tpm": tpm2.Marshal(ek.OutPublic), "aik_tpm": tpm2.Marshal(ak.OutPublic)}, &challenge)
	if activate {
		keys := sha256.Sum256(fmt.Appendf(nil, "%s %x", id, sha256.Sum256(tpm2.Marshal(ak.OutPublic))))
		l.markers[agent] = fmt.Sprintf(`{"omen_keys": "%x"}`, keys[:16])
		tag := hmac.New(sha512.New384, []byte(base64.StdEncoding.EncodeToString(secretOf(t, device, ek, ak, challenge.Blob))))
		tag.Write([]byte(agent))
		l.call(ctx, t, http.MethodPost, registrar+agent+"/activate", map[string]any{"auth_tag": hex.EncodeToString(tag.Sum(nil))}, nil)
	}
}

func akTemplate() tpm2.TPMTPublic {
	scheme := tpm2.TPMTECCScheme{Scheme: tpm2.TPMAlgECDSA, Details: tpm2.NewTPMUAsymScheme(tpm2.TPMAlgECDSA, &tpm2.TPMSSigSchemeECDSA{HashAlg: tpm2.TPMAlgSHA256})}
	return tpm2.TPMTPublic{
		Type: tpm2.TPMAlgECC, NameAlg: tpm2.TPMAlgSHA256,
		ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, SensitiveDataOrigin: true, UserWithAuth: true, Restricted: true, SignEncrypt: true},
		Parameters:       tpm2.NewTPMUPublicParms(tpm2.TPMAlgECC, &tpm2.TPMSECCParms{CurveID: tpm2.TPMECCNistP256, Scheme: scheme}),
	}
}

// secretOf opens a credential in the form of tpm2-tools: a head, and two parts with their lengths.
func secretOf(t *testing.T, device *tpmsim.TPM, ek, ak *tpm2.CreatePrimaryResponse, blob []byte) []byte {
	t.Helper()
	end := 10 + binary.BigEndian.Uint16(blob[8:])
	session, closeSession, err := tpm2.PolicySession(device, tpm2.TPMAlgSHA256, 16)
	must.OK(t, err)
	defer func() { must.OK(t, closeSession()) }()
	must.Get(tpm2.PolicySecret{AuthHandle: tpm2.TPMRHEndorsement, PolicySession: session.Handle(), NonceTPM: session.NonceTPM()}.Execute(device))(t)
	return must.Get(tpm2.ActivateCredential{
		ActivateHandle: tpm2.NamedHandle{Handle: ak.ObjectHandle, Name: ak.Name},
		KeyHandle:      tpm2.AuthHandle{Handle: ek.ObjectHandle, Name: ek.Name, Auth: session},
		CredentialBlob: tpm2.TPM2BIDObject{Buffer: blob[10:end]},
		Secret:         tpm2.TPM2BEncryptedSecret{Buffer: blob[end+2:]},
	}.Execute(device))(t).CertInfo.Buffer
}

// watch gives the verifier an agent at a port of this world where nothing listens.
func (l *lab) watch(ctx context.Context, t *testing.T, agent string) {
	t.Helper()
	l.call(ctx, t, http.MethodPost, verifier+agent, map[string]any{
		"cloudagent_ip": testnet.AuthIP, "cloudagent_port": 9003, "supported_version": "2.1", "tpm_policy": `{"mask": "0x0"}`, "metadata": cmp.Or(l.markers[agent], "{}"),
		"ima_sign_verification_keys": "", "revocation_key": "", "ak_tpm": "", "runtime_policy": "", "mb_policy": "", "mb_policy_name": "",
		"accept_tpm_hash_algs": []string{"sha256"}, "accept_tpm_encryption_algs": []string{"rsa"}, "accept_tpm_signing_algs": []string{"ecdsa"},
		"mtls_cert": string(l.World.IntermediatePEM()),
	}, nil)
}

func (l *lab) awaitGivenUp(ctx context.Context, t *testing.T, agent string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	must.OK(t, wait.Poll(ctx, func(ctx context.Context) error {
		var state probe.Attestation
		if l.call(ctx, t, http.MethodGet, verifier+agent, nil, &state); !state.GivenUp() || state.Status != "FAIL" {
			return fmt.Errorf("the verifier says %+v", state)
		}
		return nil
	}))
}

// fail brings agents into the state Tenant Quote Failed, as keylime_tenant does.
func (l *lab) fail(ctx context.Context, t *testing.T, agents ...string) {
	t.Helper()
	for _, agent := range agents {
		l.watch(ctx, t, agent)
	}
	for _, agent := range agents {
		l.awaitGivenUp(ctx, t, agent) // after that the verifier leaves its state alone
		l.call(ctx, t, http.MethodPut, verifier+agent+"/stop", nil, nil)
	}
}

// forget removes agents from the verifier.
func (l *lab) forget(ctx context.Context, t *testing.T, agents ...string) {
	t.Helper()
	for _, agent := range agents {
		l.call(ctx, t, http.MethodDelete, verifier+agent, nil, nil)
	}
}
