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
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/pemutil"
	"funlab.casa/omen/issuer"
)

// tpmDevice holds the settings for opening this host's TPM.
type tpmDevice host.Config

// withProver opens the TPM, calls fn, and closes the TPM again.
func (d tpmDevice) withProver(ctx context.Context, fn func(*host.Prover) error) (err error) {
	d.DeferEK = true // most commands never need the EK, and creating it can take two minutes
	prover, err := host.Open(ctx, host.Config(d))
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, prover.Close()) }()
	return fn(prover)
}

// withTPM opens the TPM and runs steps in order. It stops at the first error.
func (r *renewal) withTPM(ctx context.Context, steps ...func(context.Context) error) error {
	r.stopwatch.begin(StepTPM)
	device := r.agent.tpm
	device.Observe = func(command string) { r.stopwatch.tpmCommands[command]++ }
	return step.Wrap(StepTPM, "", device.withProver(ctx, func(prover *host.Prover) error {
		r.prover = prover
		return forEach(steps, func(step func(context.Context) error) error { return step(ctx) })
	}))
}

// signInTPM signs a digest for a probe, using a key inside the TPM. It closes the TPM again after
// each signature, because the probed service may need the TPM too.
func (a *Agent) signInTPM(ctx context.Context, key, digest []byte) (signature []byte, err error) {
	err = a.tpm.withProver(ctx, func(prover *host.Prover) error {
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

// isTransientTPMError reports whether the TPM failed for a reason that is temporary or can be
// corrected.
func isTransientTPMError(err error) bool {
	return isAnyError(err, host.ErrAbsent, host.ErrBusy, host.ErrDenied, host.ErrNoAnswer, host.ErrPCRChanged)
}

// newTPMDevice validates the [tpm] table, and reads the files that the table refers to.
func newTPMDevice(c config.TPM) (tpmDevice, error) {
	const authHint = "the file must contain only the authorization value, which can be at most 64 bytes long"
	d := tpmDevice{Device: c.Device, EK: c.EK, EventLog: c.EventLog, EventLogOptional: true, Uncertified: c.EKCertificate == config.NoEKCertificate}
	if d.Uncertified {
		c.EKCertificate = ""
	}
	if err := loadFile(&d.OwnerAuth, c.OwnerAuthFile, parseAuthValue, authHint); err != nil {
		return d, err
	}
	if err := loadFile(&d.EndorsementAuth, c.EndorsementAuthFile, parseAuthValue, authHint); err != nil {
		return d, err
	}
	const certificateHint = "ek_certificate must name a file with one certificate in DER or PEM format, from the TPM's vendor or from tpm2_nvread"
	if err := loadFile(&d.EKCertificate, c.EKCertificate, parseEKCertificate, certificateHint); err != nil {
		return d, err
	}
	intermediatesHint := fmt.Sprintf("ek_intermediates must name a PEM file with 1 to %d CA certificates. Put the issuer of the EK certificate first, and leave out the root", attest.MaxIntermediates)
	if err := loadFile(&d.EKIntermediates, c.EKIntermediates, parseIntermediates, intermediatesHint); err != nil {
		return d, err
	}
	if err := (*host.Config)(&d).Check(); err != nil {
		return d, &config.Error{File: "[tpm]", Err: err, Hint: "correct ek, ek_certificate or device in [tpm]"}
	}
	return d, nil
}

func parseAuthValue(data []byte) (host.AuthValue, error) {
	return host.NewAuthValue(bytes.TrimRight(data, "\n"))
}

// parseEKCertificate returns the DER encoding of a single certificate. It accepts PEM, DER, and the
// padded output of tpm2_nvread.
func parseEKCertificate(data []byte) ([]byte, error) {
	if strings.Contains(pemutil.Normalize(data), "-----BEGIN ") {
		blocks, err := pemutil.DecodeCertificates(data)
		if err != nil {
			return nil, err
		}
		if len(blocks) != 1 {
			return nil, fmt.Errorf("the file contains %d certificates instead of one", len(blocks))
		}
		data = blocks[0]
	}
	der, rest, err := attest.CutCertificate(data)
	if err != nil {
		return nil, err
	}
	if len(attest.TrimPadding(rest)) > 0 {
		return nil, fmt.Errorf("unexpected %d bytes after the certificate", len(rest))
	}
	return der, checkCertificate(der)
}

func parseIntermediates(data []byte) ([][]byte, error) {
	blocks, err := pemutil.DecodeCertificates(data)
	if err == nil && len(blocks) > attest.MaxIntermediates {
		err = fmt.Errorf("the file contains too many certificates (%d)", len(blocks))
	}
	if invalidErr := forEach(blocks, checkCertificate); invalidErr != nil {
		return blocks, invalidErr
	}
	return blocks, err
}

// checkCertificate checks only the size and the outer ASN.1 structure of a certificate. Vendor
// certificates are often nonstandard, and OpenBao validates them anyway.
func checkCertificate(der []byte) error {
	if len(der) > attest.MaxCertificate {
		return fmt.Errorf("a certificate has %d bytes, but at most %d are allowed", len(der), attest.MaxCertificate)
	}
	var value asn1.RawValue
	if rest, err := asn1.Unmarshal(der, &value); err != nil || len(rest) > 0 || value.Tag != asn1.TagSequence {
		return errors.New("the data is not exactly one certificate")
	}
	return nil
}
