// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"bytes"
	"context"
	"crypto/x509"
	"encoding/asn1"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/tpm"
)

func keyChecks() []Check {
	needs := []string{"tpm-device"}
	return []Check{
		{
			Name: "tpm-ek-certificate", Area: AreaTPM, needs: needs, run: checkEKCertificate,
			Asks:   "the endorsement key has a valid certificate, which belongs to the key in the TPM",
			Remedy: "set ek in [tpm] to a key that has a certificate; or get the certificate from the vendor and name its file in ek_certificate",
		},
		{
			Name: "tpm-attestation-key", Area: AreaTPM, needs: needs, run: checkAttestationKey,
			Asks:   "handle `0x81010020` holds our attestation key, or is free for it",
			Remedy: "move the other key to another handle with tpm2_evictcontrol; until then each login creates the attestation key again, which only takes longer",
		},
		{
			Name: "tpm-storage-root", Area: AreaTPM, needs: needs, run: checkStorageRoot,
			Asks:   "the storage root key is the one on record: only under it can sealed keys be unsealed",
			Remedy: "omen-agent renew, which makes new keys; if nobody cleared or replaced the TPM, find out what answers in its place",
		},
	}
}

func checkEKCertificate(ctx context.Context, p *exam) []Result {
	prover, err := host.Open(ctx, p.agent.TPM())
	if err != nil {
		return p.fault(err)
	}
	i, err := prover.Identity(ctx, boot("sha256"))
	if err = errors.Join(err, prover.Close()); err != nil {
		return p.fault(err)
	}
	if i.EKCertificate == nil {
		return warning(string(i.TPMID), "an operator looks at the machine, and lists its TPM ID with allow_uncertified_ek; if there is a certificate, remove ek_certificate = \"none\" from [tpm]",
			"%s key without a certificate: no vendor vouches that it is in a TPM", i.EK)
	}
	if what := badEK(i.EKCertificate, time.Now()); what != "" {
		return problem(string(i.TPMID), "", "%s key: its certificate %s", i.EK, what)
	}
	return ok(string(i.TPMID), "%s key, certified", i.EK)
}

// tcgEK is tcg-kp-EKCertificate, the usage of an endorsement key's certificate (TCG EK
// Credential Profile 2.6, section 3.2).
var tcgEK = asn1.ObjectIdentifier{2, 23, 133, 8, 1}

// unnamedEK is the CA of Google's Confidential VMs, whose certificates lack that usage.
const unnamedEK = "EK/AK CA Intermediate"

// badEK says what is wrong in an EK certificate, before OpenBao looks closer; "" where
// nothing shows. One that package x509 does not parse is left to OpenBao, which
// forgives vendors more.
func badEK(der []byte, now time.Time) string {
	c, err := x509.ParseCertificate(der)
	switch {
	case err != nil:
		return ""
	case now.After(c.NotAfter):
		return "expired " + c.NotAfter.Format(time.DateOnly)
	case now.Before(c.NotBefore):
		return "is not valid before " + c.NotBefore.Format(time.DateOnly) + ": check this host's clock"
	case c.IsCA:
		return "is the certificate of a CA"
	case c.KeyUsage == x509.KeyUsageDigitalSignature:
		return "is an attestation key's, not the endorsement key's"
	case !slices.ContainsFunc(c.UnknownExtKeyUsage, tcgEK.Equal) && c.Issuer.CommonName != unnamedEK:
		return "lacks the usage tcg-kp-EKCertificate"
	}
	return ""
}

// public reads what lies at a persistent handle.
func (p *exam) public(ctx context.Context, handle tpm2.TPMHandle) (public []byte, err error) {
	err = p.withTPM(ctx, func(opened *tpm.TPM) (err error) {
		public, err = opened.Public(ctx, handle)
		return err
	})
	return public, err
}

func checkAttestationKey(ctx context.Context, p *exam) []Result {
	handle := fmt.Sprintf("0x%08x", uint32(attest.AKHandle))
	public, err := p.public(ctx, attest.AKHandle)
	switch {
	case err != nil:
		return p.failed(handle, err)
	case public == nil:
		return ok(handle, "free; the first renewal puts the attestation key there")
	}
	ak, err := attest.ParseAK(public)
	if err != nil {
		return warning(handle, "", "the handle holds another program's key")
	}
	return ok(handle, "attestation key %s", hex.EncodeToString(ak.Name()))
}

// checkStorageRoot compares the key at the standard handle with the record.
func checkStorageRoot(ctx context.Context, p *exam) []Result {
	handle := fmt.Sprintf("0x%08x", uint32(tpm.SRKHandle))
	public, err := p.public(ctx, tpm.SRKHandle)
	if err != nil {
		return p.failed(handle, err)
	}
	known, err := host.ReadRecordedRoot(p.agent.TPM().StateDir)
	if err != nil {
		return unreadable(handle, err)
	}
	standard := public != nil && tpm.CheckStorageRoot(public) == nil
	switch {
	case known != nil && known.Parent == tpm.SRKHandle && !bytes.Equal(public, known.Public):
		return problem(handle, "", "another key than the one on record, or none")
	case known != nil && standard && !bytes.Equal(public, known.Public):
		return problem(handle, "", "another storage root than the one on record")
	case standard:
		return ok(handle, "the standard P-256 storage root key")
	case public != nil:
		return ok(handle, "another program's key; ours is made for each use")
	}
	return ok(handle, "empty; the storage root is made for each use")
}
