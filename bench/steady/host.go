// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/attacker"
	"funlab.casa/omen/attest/report"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/issuer"
)

// A host simulates an agent that has one certificate and, optionally, one shared secret. Like the
// agent, it opens a new TLS connection for each check-in and each renewal.
type host struct {
	name       string
	hasSecrets bool
	tpm        *attacker.TPM
	client     *bao.Client
	csr        []byte
	publicKey  []byte // public key in csr
	report     report.Report
}

func (h *host) dnsName() string { return h.name + ".example.test" }

func (h *host) pkiRole() string { return h.name + "." + profile }

// prepareKey creates one key for all renewals, because key generation would take CPU time from the server.
func (h *host) prepareKey(ctx context.Context) error {
	key, err := issuer.NewKey(ctx, issuer.ModeFile, nil)
	if err != nil {
		return err
	}
	h.publicKey = key.SPKI()
	h.csr, err = key.CSR(issuer.Request{Name: profile, CommonName: h.dnsName(), Usage: issuer.ServerAuth, TTL: pkirole.DefaultTTL})
	return err
}

func (h *host) checkIn(ctx context.Context) error {
	defer h.client.Close()
	if _, err := h.client.CAChain(ctx, pkiMount); err != nil {
		return err
	}
	session, err := h.login(ctx, attacker.Login{})
	if err != nil {
		return err
	}
	if err := h.readSecret(ctx, session); err != nil {
		return err
	}
	if _, err := h.client.ReadPKIRole(ctx, session, pkiMount, h.pkiRole()); err != nil {
		return err
	}
	record, err := h.client.LookUpCertificate(ctx, pkiMount, h.report.Certificates[0].Serial)
	if err != nil {
		return err
	}
	if !record.Stored {
		return errors.New("OpenBao has lost the certificate")
	}
	return nil
}

func (h *host) renew(ctx context.Context) error {
	defer h.client.Close()
	session, err := h.login(ctx, attacker.Login{Keys: [][]byte{h.publicKey}})
	if err != nil {
		return err
	}
	if _, err := h.client.ReadPKIRole(ctx, session, pkiMount, h.pkiRole()); err != nil {
		return err
	}
	signed, err := h.client.Sign(ctx, session, pkiMount, h.pkiRole(), h.csr, pkirole.DefaultTTL)
	if err != nil {
		return err
	}
	leaf, err := pemutil.ParseCertificates([]byte(signed.Certificate))
	if err != nil {
		return err
	}
	if err := h.readSecret(ctx, session); err != nil {
		return err
	}
	if _, err := h.client.CRLNextUpdate(ctx, pkiMount); err != nil {
		return err
	}
	h.report.Certificates = []report.Certificate{{Name: profile, Serial: formatSerial(leaf[0]), State: report.NotAsked}}
	return h.client.Report(ctx, session, &h.report)
}

// formatSerial formats a serial number as OpenBao does.
func formatSerial(certificate *x509.Certificate) string {
	return strings.ReplaceAll(fmt.Sprintf("% x", certificate.SerialNumber.Bytes()), " ", ":")
}

// login logs the host in. It sends the event log only if the server requests it, which happens once
// per boot.
func (h *host) login(ctx context.Context, options attacker.Login) (*bao.Session, error) {
	request, err := h.tpm.Request(loginRole)
	if err != nil {
		return nil, err
	}
	challenge, node, err := h.client.Challenge(ctx, *request)
	if err != nil {
		return nil, err
	}
	options.Role = loginRole
	options.Audience = node.Audience
	loginReq, err := h.tpm.Answer(challenge, options)
	if err != nil {
		return nil, err
	}
	session, err := h.client.Login(ctx, node, *loginReq)
	if refusal, ok := errors.AsType[*bao.Error](err); ok && refusal.Rule == attest.RuleEventLogNeeded && !options.Measured {
		options.Measured = true
		return h.login(ctx, options)
	}
	return session, err
}

// readSecret tries the host-specific path of the secret, and then reads the shared value.
func (h *host) readSecret(ctx context.Context, session *bao.Session) error {
	if !h.hasSecrets {
		return nil
	}
	_, err := h.client.ReadValues(ctx, session, "hosts/"+h.name, secretName)
	if err != nil && !errors.Is(err, bao.ErrNoValue) {
		return err
	}
	_, err = h.client.ReadValues(ctx, session, "shared", secretName)
	return err
}
