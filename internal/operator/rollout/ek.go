// SPDX-License-Identifier: Apache-2.0

package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/operator/ekservice"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/remote"
	"funlab.casa/omen/internal/shared/ekexpiry"
	"funlab.casa/omen/internal/util/errhint"
)

// DownloadNeededError means that a host's EK certificate must be downloaded from the TPM vendor,
// but its URL is not in [Rollout.Downloads]. The vendor has not been contacted.
type DownloadNeededError struct{ URL string }

// Error returns a message that includes the URL.
func (e *DownloadNeededError) Error() string {
	return "its TPM stores no EK certificate, and the download of " + e.URL + " was not confirmed"
}

// prepareEK configures a machine whose TPM stores no EK certificate. If the operator has admitted
// the TPM, the machine is set up to log in without a certificate. Otherwise prepareEK installs the
// certificate from the vendor, or returns an error.
func (a *applier) prepareEK(bao *openbao.Client, h *fleet.Host, record openbao.Host, identity *remote.Identity) error {
	admittedByFile := h.Uncertified && h.TPM == identity.TPM
	admittedByRecord := record.AllowUncertifiedEK && slices.Contains(record.TPMIDs, identity.TPM)
	admitted := admittedByFile || admittedByRecord
	switch {
	case !identity.Uncertified(), admitted && !identity.CertificateMissing:
		return nil
	case admitted:
		return a.Runner.SetEKCertificate(bao.Context(), h, nil)
	case !identity.CertificateMissing:
		return errhint.Errorf(admitHint(h, identity), `%s has ek_certificate = "none" in its agent.toml, but the fleet file does not admit a TPM without an EK certificate`, h.SSH)
	}
	der, err := a.downloadEKCertificate(bao, h, identity)
	if err != nil {
		return err
	}
	return a.Runner.SetEKCertificate(bao.Context(), h, der)
}

// downloadEKCertificate downloads a machine's EK certificate from the TPM vendor, provided that the
// operator has confirmed the URL. It verifies the certificate before returning it.
func (a *applier) downloadEKCertificate(bao *openbao.Client, h *fleet.Host, identity *remote.Identity) ([]byte, error) {
	admit := admitHint(h, identity)
	request, err := ekservice.NewRequest(identity.Manufacturer, identity.EKPublic)
	if err != nil {
		return nil, errhint.Errorf(admit, "the TPM of %s has no EK certificate: %w", h.SSH, err)
	}
	if a.Downloads[h.Name] != request.URL() {
		return nil, errhint.Errorf("confirm the download. Alternatively, "+admit, "%w", &DownloadNeededError{URL: request.URL()})
	}
	der, err := request.Do(bao.Context())
	if errors.Is(err, ekservice.ErrNotFound) {
		return nil, errhint.Errorf(admit, "%w", err)
	}
	if err != nil {
		return nil, errhint.Errorf("check that this machine can reach that address, and set HTTPS_PROXY if it needs a proxy. Alternatively, "+admit, "%w", err)
	}
	if err := verifyDownloadedEKCert(bao, der, identity); err != nil {
		return nil, errhint.Errorf(cmp.Or(errhint.Of(err), admit), "the EK certificate from %s was not installed: %w", request.URL(), err)
	}
	return der, nil
}

// admitHint returns a hint that explains how to admit a TPM without an EK certificate, and the risk
// of doing so.
func admitHint(h *fleet.Host, identity *remote.Identity) string {
	return fmt.Sprintf("to admit this TPM without proof that it is genuine, add this line under [host.%s] in the fleet file:\n%s",
		h.Name, fleet.UncertifiedTPMSetting(identity.TPM))
}

// verifyDownloadedEKCert verifies that a downloaded certificate chains to a root that OpenBao trusts, and
// that it certifies the machine's endorsement key.
func verifyDownloadedEKCert(bao *openbao.Client, der []byte, identity *remote.Identity) error {
	roots, err := trustedVendors(bao.Child())
	if err != nil {
		return err
	}
	ek, err := verify.CheckEK(der, nil, roots, time.Now())
	if refusal, ok := errors.AsType[*attest.Refusal](err); ok {
		if ekexpiry.IsCauseOf(refusal) {
			return errors.New(refusal.Detail) // the caller's hint admits the TPM without a certificate
		}
		return errhint.Errorf("if a CA is missing, add it to ek_intermediates or to the roots in "+bao.AuthPath+"/config", "%s", refusal.Detail)
	}
	if err != nil {
		return err
	}
	if ek.TPMID != identity.TPM {
		return fmt.Errorf("it is for another TPM, %s", ek.TPMID)
	}
	return nil
}

// trustedVendors returns the TPM vendor CAs that the auth method is configured to trust. The
// built-in CAs come from this binary, so they may be newer or older than the plugin's.
func trustedVendors(bao *openbao.Client) (*verify.Roots, error) {
	config := openbao.Get[struct {
		openbao.Config
		Intermediates string `json:"ek_intermediates"`
	}](bao, bao.AuthPath+"/config")
	if err := bao.Err(); err != nil {
		return nil, err
	}
	roots := map[attest.EKClass][]byte{
		attest.ClassHardware: []byte(config.HardwareRoots),
		attest.ClassFirmware: []byte(config.FirmwareRoots),
		attest.ClassVirtual:  []byte(config.VirtualRoots),
	}
	intermediates := []byte(config.Intermediates)
	if config.BuiltinRoots {
		for class := range roots {
			roots[class] = append(roots[class], vendors.Roots(class)...)
		}
		intermediates = append(intermediates, vendors.Intermediates()...)
	}
	return verify.ParseRoots(roots, intermediates)
}

// explainEKRefusal adds detail to err if OpenBao rejected the machine's EK certificate. OpenBao
// tells a host only which rule failed, so this function repeats the check locally to find the
// cause, such as a missing issuer. It leaves err unchanged if the check passes or cannot run.
func explainEKRefusal(bao *openbao.Client, identity *remote.Identity, err error) {
	const refusalPrefix = "refused: " + string(attest.RuleEKCertificate)
	remoteErr, ok := errors.AsType[*remote.Error](err)
	if !ok || !strings.Contains(remoteErr.Message, refusalPrefix) {
		return
	}
	if identity == nil || identity.EKCertificate == nil {
		return
	}
	roots, readErr := trustedVendors(bao.Child())
	if readErr != nil {
		return
	}
	_, checkErr := verify.CheckEK(identity.EKCertificate, identity.Intermediates, roots, time.Now())
	if refusal, ok := errors.AsType[*attest.Refusal](checkErr); ok {
		remoteErr.Message = refusalPrefix + ": " + refusal.Detail
	}
	if hinted, ok := errors.AsType[*errhint.Error](err); ok && ekexpiry.IsCauseOf(checkErr) {
		hinted.Hint = ekexpiry.Hint // the host does not know the expiry of a CA that only OpenBao has
	}
}
