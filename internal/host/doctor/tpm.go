// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/tpm"
)

// tpmInfo holds the TPM's properties and condition, or the error from querying them.
type tpmInfo struct {
	properties *tpm.Properties
	condition  *tpm.Condition
	err        error
}

// queryTPM reads the TPM's properties and condition on the first call, and returns the cached
// result afterwards.
func (env *checkEnv) queryTPM(ctx context.Context) tpmInfo {
	return env.cachedTPMInfo.get(func() (info tpmInfo) {
		info.err = env.withTPM(ctx, func(device *tpm.TPM) (err error) {
			info.properties, err = device.Properties(ctx)
			if err != nil {
				return err
			}
			info.condition, err = device.Condition(ctx)
			return err
		})
		return info
	})
}

// withTPM opens the TPM, calls fn, and closes the TPM.
func (env *checkEnv) withTPM(ctx context.Context, fn func(*tpm.TPM) error) error {
	c := env.agent.TPM()
	device, err := tpm.Open(ctx, tpm.Config{Device: c.Device, OwnerAuth: c.OwnerAuth, EndorsementAuth: c.EndorsementAuth})
	if err != nil {
		return err
	}
	err = fn(device)
	return errors.Join(err, device.Close())
}

func tpmChecks() []Check {
	needs := []string{"tpm-device"}
	return []Check{
		{
			Name: "tpm-device", Area: AreaTPM, run: checkDevice,
			Description: "The TPM named by `device` in `[tpm]` exists, can be opened, and responds.",
			Hint:        "if the device is missing, enable TPM 2.0 in the firmware setup, or correct device in [tpm]. If its response is invalid, update the TPM's firmware",
		},
		{
			Name: "tpm-access", Area: AreaTPM, run: checkDeviceAccess,
			Description: "Access to the TPM is restricted.",
			Hint:        "correct device in [tpm]",
		},
		{
			Name: "tpm-holder", Area: AreaTPM, run: checkDeviceHolders,
			Description: "No other process holds a TPM that serves one program at a time, such as `/dev/tpm0` or a socket. Programs can share `/dev/tpmrm0`.",
			Hint:        "use /dev/tpmrm0 in both programs, or stop the other program",
		},
		{
			Name: "tpm-firmware", Area: AreaTPM, dependsOn: needs, run: checkFirmware,
			Description: "The endorsement key is not an RSA key from Infineon firmware that generates weak keys (ROCA, CVE-2017-15361). The check also shows the vendor and firmware version.",
			Hint:        "choose an elliptic-curve endorsement key with ek in [tpm]. The vendor's firmware update can destroy every key in the TPM, including disk keys",
		},
		{
			Name: "tpm-software", Area: AreaTPM, dependsOn: needs, run: checkSoftwareTPM,
			Description: "The check shows who made the TPM, and whether it is a software or virtual TPM.",
			Hint:        "the TPM must respond, which the check tpm-device tests",
		},
		{
			Name: "tpm-lockout", Area: AreaTPM, dependsOn: needs, run: checkLockout,
			Description: "The TPM's dictionary-attack counter shows no wrong passwords or power cuts. A lockout stops Keylime's attestation, but does not affect the keys of omen-agent.",
			Hint: `power cuts count as failed attempts, and a lockout stops Keylime's attestation. If there was no power cut, find the program that sends a wrong PIN or password. ` +
				`The counter drops by itself while the TPM has power`,
		},
		{
			Name: "tpm-authorisation", Area: AreaTPM, dependsOn: needs, run: checkHierarchyAuth,
			Description: "If the owner or endorsement hierarchy has an authorization value (a password), `[tpm]` names a file that contains it.",
			Hint:        "set owner_auth_file or endorsement_auth_file in [tpm] to the file that contains the value",
		},
		{
			Name: "tpm-handles", Area: AreaTPM, dependsOn: needs, run: checkHandles,
			Description: "The TPM has room for another object, session and persistent key.",
			Hint:        `set device = "/dev/tpmrm0" in [tpm]. That does not help if the persistent keys of other programs fill the TPM`,
		},
		{
			Name: "tpm-pcr-banks", Area: AreaTPM, dependsOn: needs, run: checkBanks,
			Description: "The sha256 PCR bank and the bank named in `[seal]` are active.",
			Hint:        attest.ActivateBankHint("sha256") + ". Until then, no role can check how this host booted, and a role that enforces a boot policy refuses the host",
		},
		{
			Name: "tpm-measurements", Area: AreaTPM, dependsOn: needs, run: checkMeasurements,
			Description: "The firmware has recorded boot measurements in PCRs 0 to 7.",
			Hint:        "enable measured boot in the firmware setup",
		},
		{
			Name: "tpm-event-log", Area: AreaTPM, dependsOn: needs, run: checkEventLog,
			Description: "The firmware's event log exists, is well-formed, and matches the PCRs.",
			Hint:        `mount securityfs. If this firmware has no event log, set event_log = "none" in [tpm]`,
		},
	}
}

func checkDevice(ctx context.Context, env *checkEnv) []Result {
	if info := env.queryTPM(ctx); info.err != nil {
		return problemResult(env.device(), env.Hint(info.err), "%v", info.err)
	}
	return okResult(env.device(), "responds")
}

func (env *checkEnv) device() string { return env.agent.TPM().Device }

func checkFirmware(ctx context.Context, env *checkEnv) []Result {
	properties := env.queryTPM(ctx).properties
	message := fmt.Sprintf("%s %s, firmware %s", properties.Manufacturer, properties.Vendor, properties.Firmware)
	switch {
	case !isVulnerableToROCA(properties):
		return okResult("", "%s", strings.Join(strings.Fields(message), " "))
	case env.usesEllipticCurveEK(ctx):
		return okResult("", "%s generates RSA keys that can be broken, but omen-agent uses only elliptic-curve keys in this TPM", message)
	}
	return problemResult("", "", "%s generates RSA keys that can be broken", message)
}

// usesEllipticCurveEK reports whether the host is known to log in with a P-256 or P-384 EK.
func (env *checkEnv) usesEllipticCurveEK(ctx context.Context) bool {
	ek := env.ekType(ctx)
	return ek == "p256" || ek == "p384"
}

// ekType returns the type of the endorsement key that this host logs in with, or "" if that is unknown.
func (env *checkEnv) ekType(ctx context.Context) string {
	if ek := env.agent.TPM().EK; ek != "" && ek != "auto" {
		return ek
	}
	identity, err := env.readIdentity(ctx)
	if err != nil {
		return ""
	}
	return identity.EK
}

// isVulnerableToROCA reports whether the TPM runs Infineon TPM 2.0 firmware with the weak RSA
// library. According to the vendor's notice for CVE-2017-15361, versions 5.0 to 5.61 and 7.0 to
// 7.61 are affected.
func isVulnerableToROCA(properties *tpm.Properties) bool {
	var major, minor int
	if _, err := fmt.Sscanf(properties.Firmware, "%d.%d.", &major, &minor); err != nil {
		return false
	}
	return properties.Manufacturer == "IFX" && (major == 5 || major == 7) && minor < 62
}

func checkSoftwareTPM(ctx context.Context, env *checkEnv) []Result {
	properties := env.queryTPM(ctx).properties
	if isSoftwareTPM(properties) {
		vendor := strings.Join(strings.Fields(properties.Manufacturer+" "+properties.Vendor), " ")
		return okResult("", "a software or virtual TPM (%s)", vendor)
	}
	return okResult("", "made by %s", properties.Manufacturer)
}

// isSoftwareTPM recognizes libtpms and the simulators of IBM and Microsoft by their vendor strings.
// A malicious TPM can fake these strings, so security depends on the EK certificate, which OpenBao
// verifies.
func isSoftwareTPM(properties *tpm.Properties) bool {
	vendor := strings.ReplaceAll(properties.Vendor, " ", "")
	return properties.Manufacturer == "IBM" || strings.Contains(vendor, "SWTPM") || strings.Contains(vendor, "xCGfTPM") || strings.Contains(vendor, "Simul")
}

func checkLockout(ctx context.Context, env *checkEnv) []Result {
	c := env.queryTPM(ctx).condition
	message := fmt.Sprintf("%d of %d failed attempts (the count drops by one every %s)", c.FailedTries, c.MaxTries, c.Recovery)
	switch {
	case c.LockedOut:
		return warningResult("", "", "locked out: %s", message)
	case c.FailedTries > 0:
		return warningResult("", "", "%s", message)
	}
	return okResult("", "%s", message)
}

func checkHierarchyAuth(ctx context.Context, env *checkEnv) []Result {
	c := env.queryTPM(ctx).condition
	t := env.config.TPM
	switch {
	case c.EndorsementAuth && t.EndorsementAuthFile == "":
		return problemResult("", "", "the endorsement hierarchy has an authorization value, but endorsement_auth_file is not set, so this host cannot log in")
	case c.OwnerAuth && t.OwnerAuthFile == "":
		return warningResult("", "", "the owner hierarchy has an authorization value, but owner_auth_file is not set. Keys in the TPM are recreated for each use, which works but is slower")
	}
	return okResult("", "owner hierarchy: %s; endorsement hierarchy: %s", describeAuth(c.OwnerAuth), describeAuth(c.EndorsementAuth))
}

func describeAuth(set bool) string {
	if set {
		return "authorization value from a file"
	}
	return "no authorization value"
}

func checkHandles(ctx context.Context, env *checkEnv) []Result {
	c := env.queryTPM(ctx).condition
	message := fmt.Sprintf("room for %d objects, %d sessions, %d persistent keys", c.FreeObjects, c.FreeSessions, c.FreePersistent)
	hasResourceManager := strings.HasPrefix(env.device(), "/dev/tpmrm")
	switch {
	case !hasResourceManager && (c.FreeObjects == 0 || c.FreeSessions == 0):
		return problemResult("", "", "%s", message)
	case !hasResourceManager && c.FreeObjects == 1, c.FreePersistent == 0:
		return warningResult("", "", "%s", message)
	}
	return okResult("", "%s", message)
}

func checkBanks(ctx context.Context, env *checkEnv) []Result {
	banks := env.queryTPM(ctx).condition.Banks
	message := "active: " + strings.Join(banks, ", ")
	if seal := env.config.Seal; seal.Policy == "pcr" && !slices.Contains(banks, seal.Bank) && usesSealing(env.config) {
		return problemResult("", attest.ActivateBankHint(seal.Bank)+`. Alternatively, set policy = "none" in [seal], which lets keys be unsealed in any boot state`,
			"%s; [seal] requires %s", message, seal.Bank)
	}
	if !slices.Contains(banks, "sha256") {
		return warningResult("", "", "%s; roles require sha256 by default", message)
	}
	return okResult("", "%s", message)
}

// usesSealing reports whether the configuration has a secret, or a certificate whose key is or may
// be TPM-sealed.
func usesSealing(c *config.Config) bool {
	return len(c.Secrets) > 0 || slices.ContainsFunc(c.Certificates, func(c config.Certificate) bool { return c.Key == "sealed" || c.Key == "auto" })
}
