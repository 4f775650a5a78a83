// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/shared/pkirole"
	"funlab.casa/omen/internal/shared/report"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/internal/util/x509util"
	"funlab.casa/omen/issuer"
)

// A host simulates an agent that has one certificate per profile and, optionally, one shared secret. Like the
// agent, it opens a new TLS connection for each check-in and each renewal.
type host struct {
	name       string
	profiles   []string
	hasSecrets bool
	tpm        *attacker.TPM
	client     *bao.Client
	csr        []byte
	publicKey  []byte // public key in csr
	report     report.Report

	// requests holds the certificates that do not use csr and pkiMount, keyed by the elements of profiles.
	requests map[string]signRequest
}

// A signRequest is what a host sends to get one certificate.
type signRequest struct {
	mount        string
	csr          []byte
	hasAddresses bool // whether csr has IP addresses
}

func (h *host) request(profile string) signRequest {
	if r, ok := h.requests[profile]; ok {
		return r
	}
	return signRequest{mount: pkiMount, csr: h.csr}
}

func (h *host) dnsName() string { return h.name + ".example.test" }

func (h *host) pkiRole(profile string) string { return h.name + "." + profile }

// prepareKey creates one key for all renewals, because key generation would take CPU time from the server.
func (h *host) prepareKey(ctx context.Context) error {
	key, err := issuer.NewKey(ctx, issuer.ModeFile, nil)
	if err != nil {
		return err
	}
	h.publicKey = key.SPKI()
	h.csr, err = key.CSR(issuer.Request{Name: h.profiles[0], CommonName: h.dnsName(), Usage: issuer.ServerAuth, TTL: pkirole.DefaultTTL})
	return err
}

func (h *host) checkIn(ctx context.Context) error {
	defer h.client.Close()
	chain, err := h.client.CAChain(ctx, pkiMount)
	if err != nil {
		return err
	}
	session, err := h.login(ctx, attacker.Login{})
	if err != nil {
		return err
	}
	if err := h.readSecret(ctx, session); err != nil {
		return err
	}
	for _, c := range h.report.Certificates {
		mount := h.request(c.Name).mount
		if _, err := h.client.ReadPKIRole(ctx, session, mount, h.pkiRole(c.Name)); err != nil {
			return err
		}
		record, err := h.client.LookUpCertificate(ctx, mount, c.Serial)
		if err != nil {
			return err
		}
		if !record.Stored {
			return errors.New("OpenBao has lost the certificate")
		}
	}
	if !h.trustRoots(chain) {
		return nil
	}
	return h.client.Report(ctx, session, &h.report)
}

// trustRoots adds the roots in chain to the report, and returns true if any was new. Unlike the
// agent, it does not verify them, which takes no request.
func (h *host) trustRoots(chain []*x509.Certificate) (added bool) {
	for _, ca := range chain {
		fingerprint := x509util.Fingerprint(ca)
		if bytes.Equal(ca.RawSubject, ca.RawIssuer) && !slices.Contains(h.report.Roots, fingerprint) {
			h.report.Roots = append(slices.Clone(h.report.Roots), fingerprint)
			added = true
		}
	}
	return added
}

func (h *host) renew(ctx context.Context) error {
	defer h.client.Close()
	session, err := h.login(ctx, attacker.Login{Keys: [][]byte{h.publicKey}})
	if err != nil {
		return err
	}
	h.report.Certificates = nil
	for _, profile := range h.profiles {
		serial, err := h.sign(ctx, session, profile)
		if err != nil {
			return err
		}
		h.report.Certificates = append(h.report.Certificates, report.Certificate{Name: profile, Serial: serial, State: report.Served})
	}
	if err := h.readSecret(ctx, session); err != nil {
		return err
	}
	if _, err := h.client.CRLNextUpdate(ctx, pkiMount); err != nil {
		return err
	}
	return h.client.Report(ctx, session, &h.report)
}

func (h *host) sign(ctx context.Context, session *bao.Session, profile string) (serial string, err error) {
	request := h.request(profile)
	if _, err := h.client.ReadPKIRole(ctx, session, request.mount, h.pkiRole(profile)); err != nil {
		return "", err
	}
	signed, err := h.client.Sign(ctx, session, request.mount, h.pkiRole(profile), request.csr, pkirole.DefaultTTL)
	if err != nil {
		return "", err
	}
	leaf, err := pemutil.ParseCertificates([]byte(signed.Certificate))
	if err != nil {
		return "", err
	}
	return formatSerial(leaf[0]), nil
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
