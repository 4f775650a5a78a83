// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/config"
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
			Description: "the TPM that `device` in `[tpm]` names exists, can be opened, and answers",
			Hint:        "enable the TPM 2.0 in the firmware's setup, or correct device in [tpm]",
		},
		{
			Name: "tpm-access", Area: AreaTPM, run: checkDeviceAccess,
			Description: "who can open the TPM: such a program can log in to OpenBao as this host",
			Hint:        "correct device in [tpm]",
		},
		{
			Name: "tpm-holder", Area: AreaTPM, run: checkDeviceHolders,
			Description: "who has the TPM open now, besides its resource manager",
			Hint:        "use /dev/tpmrm0 in both programs, or stop the other one",
		},
		{
			Name: "tpm-firmware", Area: AreaTPM, dependsOn: needs, run: checkFirmware,
			Description: "vendor and firmware of the TPM; an Infineon firmware that makes weak RSA keys (ROCA, CVE-2017-15361)",
			Hint:        "update the TPM's firmware as its vendor says, clear the TPM, and enrol the host again; until then choose another endorsement key with ek in [tpm]",
		},
		{
			Name: "tpm-software", Area: AreaTPM, dependsOn: needs, run: checkSoftwareTPM,
			Description: "the TPM is a chip or part of the firmware, not a program",
			Hint:        "use a software TPM for tests only: root on the machine that runs it can copy this host. A role admits it with ek_classes=virtual",
		},
		{
			Name: "tpm-lockout", Area: AreaTPM, dependsOn: needs, run: checkLockout,
			Description: "no program gave the TPM a wrong password (its dictionary-attack counter); keys of omen-agent do not depend on it",
			Hint:        "find the program that gives a wrong PIN or password (systemd-cryptenroll, tpm2-tools); then wait, or tpm2_dictionarylockout --clear-lockout",
		},
		{
			Name: "tpm-authorisation", Area: AreaTPM, dependsOn: needs, run: checkHierarchyAuth,
			Description: "hierarchies with an authorisation value have its file in `[tpm]`",
			Hint:        "set owner_auth_file or endorsement_auth_file in [tpm] to the file that holds the value",
		},
		{
			Name: "tpm-handles", Area: AreaTPM, dependsOn: needs, run: checkHandles,
			Description: "the TPM has room for an object, a session and a persistent key",
			Hint:        "set device = \"/dev/tpmrm0\" in [tpm]; or remove what programs left behind: tpm2_flushcontext -t (objects) and -l (sessions), tpm2_evictcontrol (persistent keys)",
		},
		{
			Name: "tpm-pcr-banks", Area: AreaTPM, dependsOn: needs, run: checkBanks,
			Description: "the PCR bank of `[seal]`, and sha256, are active",
			Hint:        attest.ActivateBankHint("sha256") + ": without it no role can check how this host booted, and one that enforces a check refuses it",
		},
		{
			Name: "tpm-measurements", Area: AreaTPM, dependsOn: needs, run: checkMeasurements,
			Description: "the firmware has measured something into PCRs 0 to 7",
			Hint:        "enable measured boot in the firmware's setup",
		},
		{
			Name: "tpm-event-log", Area: AreaTPM, dependsOn: needs, run: checkEventLog,
			Description: "the event log exists, is well-formed, and matches the PCRs",
			Hint:        "mount securityfs; if this firmware has no event log, set event_log = \"none\" in [tpm]",
		},
	}
}

func checkDevice(ctx context.Context, env *checkEnv) []Result {
	if info := env.queryTPM(ctx); info.err != nil {
		return problemResult(env.device(), env.Hint(info.err), "%v", info.err)
	}
	return okResult(env.device(), "answers")
}

func (env *checkEnv) device() string { return env.agent.TPM().Device }

func checkFirmware(ctx context.Context, env *checkEnv) []Result {
	properties := env.queryTPM(ctx).properties
	message := fmt.Sprintf("%s %s, firmware %s", properties.Manufacturer, properties.Vendor, properties.Firmware)
	if isVulnerableToROCA(properties) {
		return problemResult("", "", "%s: it makes RSA keys that can be broken", message)
	}
	return okResult("", "%s", strings.Join(strings.Fields(message), " "))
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
		return warningResult("", "", "%s is a program, or the TPM of a virtual machine", vendor)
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
	message := fmt.Sprintf("%d of %d failed tries; one is forgotten in %s", c.FailedTries, c.MaxTries, c.Recovery)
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
		return problemResult("", "", "the endorsement hierarchy has an authorisation value, and endorsement_auth_file is not set: this host cannot prove itself")
	case c.OwnerAuth && t.OwnerAuthFile == "":
		return warningResult("", "", "the owner hierarchy has an authorisation value, and owner_auth_file is not set: keys in the TPM are created again for each use, which only takes longer")
	}
	return okResult("", "owner %s, endorsement %s", describeAuth(c.OwnerAuth), describeAuth(c.EndorsementAuth))
}

func describeAuth(set bool) string {
	if set {
		return "with a file"
	}
	return "without a value"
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
		return problemResult("", attest.ActivateBankHint(seal.Bank)+"; or set policy = \"none\" in [seal], and keys can be unsealed in any state of this machine",
			"%s; [seal] asks for %s", message, seal.Bank)
	}
	if !slices.Contains(banks, "sha256") {
		return warningResult("", "", "%s; roles ask for sha256 by default", message)
	}
	return okResult("", "%s", message)
}

// usesSealing reports whether the configuration has a secret, or a certificate whose key is or may
// be TPM-sealed.
func usesSealing(c *config.Config) bool {
	return len(c.Secrets) > 0 || slices.ContainsFunc(c.Certificates, func(c config.Certificate) bool { return c.Key == "sealed" || c.Key == "auto" })
}
