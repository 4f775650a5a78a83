// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"bytes"
	"context"
	"crypto"
	"encoding/asn1"
	"errors"
	"fmt"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/issuer"
)

// device says how the TPM of this host is opened.
type device host.Config

// use opens the TPM for the length of do.
func (d device) use(ctx context.Context, do func(*host.Prover) error) (err error) {
	prover, err := host.Open(ctx, host.Config(d))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, prover.Close()) }()
	return do(prover)
}

// withTPM runs steps while the TPM is open, until one fails.
func (r *renewal) withTPM(ctx context.Context, steps ...func(context.Context) error) error {
	r.watch.begin(StepTPM)
	counted := r.agent.tpm
	counted.Observe = func(command string) { r.watch.commands[command]++ }
	return step.Wrap(StepTPM, "", counted.use(ctx, func(prover *host.Prover) error {
		r.prover = prover
		return each(steps, func(step func(context.Context) error) error { return step(ctx) })
	}))
}

// signInTPM signs for a probe. The TPM is open for this one signature only: the service that is
// asked may need it too.
func (a *Agent) signInTPM(ctx context.Context, key, digest []byte) (signature []byte, err error) {
	err = a.tpm.use(ctx, func(prover *host.Prover) error {
		storage, err := prover.Storage(ctx)
		if err != nil {
			return err
		}
		signer, err := issuer.NewSigners(storage).Open(ctx, key)
		if err == nil {
			signature, err = signer.Sign(nil, digest, crypto.SHA256)
		}
		return err
	})
	return signature, err
}

// temporary reports that the TPM failed for a reason that passes or can be corrected.
func temporary(err error) bool {
	return isAny(err, host.ErrAbsent, host.ErrBusy, host.ErrDenied, host.ErrNoAnswer, host.ErrPCRMoved)
}

// deviceOf reads the files of the [tpm] table.
func deviceOf(c config.TPM) (device, error) {
	const authHint = "the file holds the authorisation value and nothing else, at most 64 bytes"
	d := device{Device: c.Device, EK: c.EK, EventLog: c.EventLog, Uncertified: c.EKCertificate == config.NoCertificate}
	if d.Uncertified {
		c.EKCertificate = ""
	}
	if err := load(&d.OwnerAuth, c.OwnerAuthFile, parseAuthValue, authHint); err != nil {
		return d, err
	}
	if err := load(&d.EndorsementAuth, c.EndorsementAuthFile, parseAuthValue, authHint); err != nil {
		return d, err
	}
	const certificateHint = "ek_certificate is one certificate, DER or PEM, as the TPM's vendor delivers it or tpm2_nvread reads it"
	if err := load(&d.EKCertificate, c.EKCertificate, parseEKCertificate, certificateHint); err != nil {
		return d, err
	}
	intermediatesHint := fmt.Sprintf("ek_intermediates is 1 to %d CA certificates as PEM, the issuer of this TPM's first, without the root", attest.MaxIntermediates)
	if err := load(&d.EKIntermediates, c.EKIntermediates, parseIntermediates, intermediatesHint); err != nil {
		return d, err
	}
	if err := (*host.Config)(&d).Check(); err != nil {
		return d, &config.Error{File: "[tpm]", Err: err, Hint: "correct ek, ek_certificate or device"}
	}
	return d, nil
}

func parseAuthValue(text []byte) (host.AuthValue, error) {
	return host.NewAuthValue(bytes.TrimRight(text, "\n"))
}

// parseEKCertificate returns the DER of one certificate: PEM, DER, or as tpm2_nvread leaves it.
func parseEKCertificate(text []byte) ([]byte, error) {
	if strings.Contains(pemutil.Plain(text), "-----BEGIN ") {
		all, err := pemutil.Blocks(text)
		if err != nil {
			return nil, err
		}
		if len(all) != 1 {
			return nil, fmt.Errorf("%d certificates", len(all))
		}
		text = all[0]
	}
	der, rest, err := attest.CutCertificate(text)
	if err != nil {
		return nil, err
	}
	if len(attest.CutFilling(rest)) > 0 {
		return nil, fmt.Errorf("%d bytes after the certificate", len(rest))
	}
	return der, checkCertificate(der)
}

func parseIntermediates(text []byte) ([][]byte, error) {
	all, err := pemutil.Blocks(text)
	if err == nil && len(all) > attest.MaxIntermediates {
		err = fmt.Errorf("%d certificates", len(all))
	}
	if invalid := each(all, checkCertificate); invalid != nil {
		return all, invalid
	}
	return all, err
}

// checkCertificate does not look inside: a vendor's certificate may be odd, and the server judges it.
func checkCertificate(der []byte) error {
	if len(der) > attest.MaxCertificate {
		return fmt.Errorf("a certificate of %d bytes, at most %d", len(der), attest.MaxCertificate)
	}
	var whole asn1.RawValue
	if rest, err := asn1.Unmarshal(der, &whole); err != nil || len(rest) > 0 || whole.Tag != asn1.TagSequence {
		return errors.New("not one certificate")
	}
	return nil
}
