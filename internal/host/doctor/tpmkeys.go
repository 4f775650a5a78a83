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
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/termsafe"
)

func keyChecks() []Check {
	needs := []string{"tpm-device"}
	return []Check{
		{
			Name: "tpm-ek-certificate", Area: AreaTPM, dependsOn: needs, run: checkEKCertificate,
			Description: "The TPM's endorsement key (EK) has a certificate that matches the key.",
			Hint:        "set ek in [tpm] to a key that has a certificate. Alternatively, get the certificate from the vendor and set ek_certificate to its file",
		},
		{
			Name: AcceptanceCheck, Area: AreaTPM, dependsOn: []string{"tpm-ek-certificate"}, run: checkAcceptance,
			Description: "On a machine that has not joined: an OpenBao with the default settings will accept the TPM.",
			Hint:        `for a virtual machine, add the hypervisor's CA with "omen init --virtual-roots FILE". For a physical TPM, add its vendor's CAs to auth/tpm/config`,
		},
		{
			Name: operationsCheck, Area: AreaTPM, onlyIfNamed: true, run: checkOperations,
			Description: "The TPM can log in, sign, seal and unseal. The check needs no OpenBao and changes nothing. It can take two minutes, so it runs only if `--check` names it.",
			Hint:        `omen-agent needs this step to work. See "Test the TPM without a server" in the manual (tpms.md)`,
		},
		{
			Name: "tpm-attestation-key", Area: AreaTPM, dependsOn: needs, run: checkAttestationKey,
			Description: "Handle `0x81010020` holds the attestation key (AK) of omen-agent, or is free.",
			Hint:        "while another program's key has that handle, each login recreates the attestation key, which works but is slower",
		},
		{
			Name: "tpm-storage-root", Area: AreaTPM, dependsOn: needs, run: checkStorageRoot,
			Description: "The TPM's storage root key is the one that omen-agent recorded. TPM-sealed keys can be unsealed only with that key.",
			Hint:        `run "omen-agent renew" to create new keys. If the TPM was not cleared or replaced, find out what is responding in its place`,
		},
	}
}

// readIdentity reads the host's identity on the first call, and returns the cached result
// afterwards, because the TPM may need two minutes to create its EK.
func (env *checkEnv) readIdentity(ctx context.Context) (*host.Identity, error) {
	read := env.cachedIdentity.get(func() (read identityResult) {
		read.identity, read.err = env.identify(ctx)
		return read
	})
	return read.identity, read.err
}

type identityResult struct {
	identity *host.Identity
	err      error
}

func (env *checkEnv) identify(ctx context.Context) (*host.Identity, error) {
	prover, err := host.Open(ctx, env.agent.TPM())
	if err != nil {
		return nil, err
	}
	identity, err := prover.Identity(ctx, bootPCRs("sha256"))
	return identity, errors.Join(err, prover.Close())
}

func checkEKCertificate(ctx context.Context, env *checkEnv) []Result {
	identity, err := env.readIdentity(ctx)
	if err != nil {
		return env.errorResult(err)
	}
	if identity.EKCertificate == nil {
		return warningResult(string(identity.TPMID), `inspect the machine, and then list its TPM ID in OpenBao with allow_uncertified_ek. If the TPM does have a certificate, remove ek_certificate = "none" from [tpm]`,
			"the %s key has no certificate, so nothing proves that it is in a real TPM", identity.EK)
	}
	if reason := ekCertificateProblem(identity.EKCertificate, time.Now()); reason != "" {
		return problemResult(string(identity.TPMID), "", "the certificate of the %s key %s", identity.EK, reason)
	}
	// Only OpenBao knows the TPM's class, so the checks tpm-accepted and login decide
	// whether an expiry matters.
	if expiry := ekexpiry.Check(identity.EKCertificate, identity.Intermediates, time.Now()); expiry != nil {
		return okResult(string(identity.TPMID), "%s key, certified; %v, which OpenBao accepts only for the class hardware", identity.EK, expiry)
	}
	return okResult(string(identity.TPMID), "%s key, certified", identity.EK)
}

// oidEKCertificate is tcg-kp-EKCertificate, the extended key usage of an EK certificate. See TCG EK
// Credential Profile 2.6, section 3.2.
var oidEKCertificate = asn1.ObjectIdentifier{2, 23, 133, 8, 1}

// googleEKIssuerName is the common name of the CA for Google's Confidential VMs. Its EK
// certificates lack the usage oidEKCertificate.
const googleEKIssuerName = "EK/AK CA Intermediate"

// ekCertificateProblem describes an obvious defect in an EK certificate, or returns "" if it finds
// none. OpenBao does the full validation. A certificate that crypto/x509 cannot parse is not
// reported, because OpenBao tolerates more vendor quirks.
func ekCertificateProblem(der []byte, now time.Time) string {
	c, err := x509.ParseCertificate(der)
	switch {
	case err != nil:
		return ""
	case now.Before(c.NotBefore):
		return "is not valid before " + termsafe.Time(c.NotBefore) + " (check this host's clock)"
	case c.IsCA:
		return "is a CA certificate"
	case c.KeyUsage == x509.KeyUsageDigitalSignature:
		return "is for an attestation key, not for the endorsement key"
	case !slices.ContainsFunc(c.UnknownExtKeyUsage, oidEKCertificate.Equal) && c.Issuer.CommonName != googleEKIssuerName:
		return "lacks the usage tcg-kp-EKCertificate"
	}
	return ""
}

// readPublicArea returns the public area of the key at a persistent handle, or nil if the handle is
// unused.
func (env *checkEnv) readPublicArea(ctx context.Context, handle tpm2.TPMHandle) (public []byte, err error) {
	err = env.withTPM(ctx, func(device *tpm.TPM) (err error) {
		public, err = device.ReadPublic(ctx, handle)
		return err
	})
	return public, err
}

func checkAttestationKey(ctx context.Context, env *checkEnv) []Result {
	handle := fmt.Sprintf("0x%08x", uint32(attest.AKHandle))
	public, err := env.readPublicArea(ctx, attest.AKHandle)
	switch {
	case err != nil:
		return env.errorResultFor(handle, err)
	case public == nil:
		return okResult(handle, "free; the first renewal will store the attestation key there")
	}
	ak, err := attest.ParseAK(public)
	if err != nil {
		return warningResult(handle, "", "the handle holds another program's key")
	}
	return okResult(handle, "attestation key %s", hex.EncodeToString(ak.Name()))
}

// checkStorageRoot compares the key at the standard SRK handle with the SRK recorded in the state
// directory.
func checkStorageRoot(ctx context.Context, env *checkEnv) []Result {
	handle := fmt.Sprintf("0x%08x", uint32(tpm.SRKHandle))
	public, err := env.readPublicArea(ctx, tpm.SRKHandle)
	if err != nil {
		return env.errorResultFor(handle, err)
	}
	recordedSRK, err := host.ReadRecordedRoot(env.agent.TPM().StateDir)
	if err != nil {
		return unreadableResult(handle, err)
	}
	isStandardSRK := public != nil && tpm.CheckStorageRoot(public) == nil
	switch {
	case recordedSRK != nil && recordedSRK.Parent == tpm.SRKHandle && !bytes.Equal(public, recordedSRK.Public):
		return problemResult(handle, "", "the recorded storage root key is missing or has been replaced")
	case recordedSRK != nil && isStandardSRK && !bytes.Equal(public, recordedSRK.Public):
		return problemResult(handle, "", "the storage root key differs from the recorded one")
	case isStandardSRK:
		return okResult(handle, "the standard P-256 storage root key")
	case public != nil:
		return okResult(handle, "holds another program's key, so omen-agent recreates its own for each use")
	}
	return okResult(handle, "empty, so omen-agent recreates the storage root key for each use")
}
