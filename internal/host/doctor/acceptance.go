// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/attest/vendors"
	"funlab.casa/omen/attest/verify"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/ekexpiry"
)

// AcceptanceCheck names the check whose result is worth showing even if it passes.
const AcceptanceCheck = "tpm-accepted"

// hasNotJoined reports whether agent.toml is missing, or names neither a server nor a CA.
func (env *checkEnv) hasNotJoined() bool {
	c, err := config.Read(env.ConfigPath)
	if err != nil {
		return errors.Is(err, fs.ErrNotExist)
	}
	return c.HasNotJoined()
}

func checkAcceptance(ctx context.Context, env *checkEnv) []Result {
	if !env.hasNotJoined() {
		return notApplicable(`the check "login" asks OpenBao itself`)
	}
	identity, err := env.readIdentity(ctx)
	if err != nil {
		return env.errorResult(err)
	}
	return predictAcceptance(identity, time.Now())
}

// predictAcceptance runs the plugin's own check with the built-in roots. A refusal is only a warning,
// because the fleet may trust further CAs.
func predictAcceptance(identity *host.Identity, now time.Time) []Result {
	const refused = "an OpenBao with the default settings will not accept this TPM"
	if identity.EKCertificate == nil {
		return warningResult("", `for AMD and Intel, "omen apply" offers to download the certificate. Otherwise, set tpm = "`+attest.UncertifiedPrefix+string(identity.TPMID)+`" in fleet.toml`,
			refused+": it has no EK certificate")
	}
	bundles := map[attest.EKClass][]byte{}
	for _, class := range []attest.EKClass{attest.ClassHardware, attest.ClassFirmware, attest.ClassVirtual} {
		bundles[class] = vendors.Roots(class)
	}
	roots, err := verify.ParseRoots(bundles, vendors.Intermediates())
	if err != nil {
		return problemResult("", "reinstall omen-agent", "cannot read the built-in roots: %v", err)
	}
	ek, err := verify.CheckEK(identity.EKCertificate, identity.Intermediates, roots, now)
	switch {
	case ekexpiry.IsCauseOf(err):
		return warningResult("", ekexpiry.Hint, refused+": %v", err)
	case err != nil:
		return warningResult("", "", refused+": %v", err)
	case ek.Class == attest.ClassVirtual:
		return warningResult("", "add virtual to ek_classes in auth/tpm/role/omen", refused+": it is a virtual TPM")
	}
	return okResult("", "an OpenBao with the default settings will accept this %s TPM", ek.Class)
}
