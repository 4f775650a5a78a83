// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"crypto/sha256"
	"errors"
	"os"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testnet"
)

// fleetFile is the demo's fleet.toml. The table for host auth comes last, so that a step can append
// keys to it.
const fleetFile = `server = "https://spire.funlab.casa:8200"

[host.spire]
address         = "10.10.2.62"
verifier        = ["verifier.keylime.funlab.casa"]
registrar       = ["registrar.keylime.funlab.casa"]
tenant          = ["tenant.keylime.funlab.casa"]
auto_quarantine = true

` + authTable

const authTable = `[host.auth]
address       = "10.10.2.70"
agent         = ["agent.keylime.funlab.casa"]
agent_version = "0.2.9"
attest        = "base"
`

const bootSetting = "boot          = \"enforce\"\n"

// exitDrift is the exit code of "omen plan" when it finds drift. exitPending is the exit code of
// "omen-agent join --no-wait" while approval is pending.
const (
	exitDrift   = 10
	exitPending = 9
)

// StartFleetHosts is like [StartHosts], but gives host auth its own network namespace. Otherwise
// omen would treat that host's address as local and would not connect over SSH.
func StartFleetHosts(ctx context.Context, env *Env) (summary string, err error) {
	if env.Network, err = testnet.New(); err != nil {
		return "", err
	}
	if env.Spire, err = env.Network.AddHost(ctx, testnet.Spire, testnet.SpireIP); err != nil {
		return "", err
	}
	if env.Auth, err = env.Network.AddRemoteHost(ctx, testnet.Auth, testnet.AuthIP); err != nil {
		return "", err
	}
	return "", measureFirmware(env.Auth)
}

// measureFirmware extends PCR 0, as the firmware does at each boot.
func measureFirmware(h *testnet.Host) error {
	firmware := sha256.Sum256([]byte("the firmware's version"))
	return h.TPM.Extend(0, tpm2.TPMAlgSHA256, firmware[:])
}

// StartFreshOpenBao starts an OpenBao that is not yet set up for Omen. It also creates the operator
// on host spire, with SSH access to host auth.
func StartFreshOpenBao(ctx context.Context, env *Env) (summary string, err error) {
	if err = env.Network.StartFreshOpenBao(ctx, env.Spire); err != nil {
		return "", err
	}
	if env.operator, err = env.Network.NewOperator(ctx); err != nil {
		return "", err
	}
	return "", env.operator.SetUpSSH(ctx, env.Auth)
}

// InstallStockKeylime installs Keylime with its stock configuration, and a real agent on host auth.
func InstallStockKeylime(ctx context.Context, env *Env) (summary string, err error) {
	if err := env.Network.InstallStockKeylime(ctx, env.Spire, testnet.Verifier, testnet.Registrar, testnet.Tenant); err != nil {
		return "", err
	}
	if err := env.Spire.WriteLocalConfig(testnet.SpireCertificates()); err != nil {
		return "", err
	}
	if err := env.Network.InstallStockKeylime(ctx, env.Auth, testnet.Agent); err != nil {
		return "", err
	}
	if env.agent, err = env.Network.InstallKeylimeAgent(ctx, env.Auth); err != nil {
		return "", err
	}
	certificate := testnet.AgentCertificate(env.Auth.IP)
	certificate.AgentVersion = "" // fleet.toml sets the version instead
	if err := env.Auth.WriteLocalConfig([]testnet.Certificate{certificate}); err != nil {
		return "", err
	}
	agent := "Keylime's Python agent, adapted to act like the Rust agent 0.2.9"
	if os.Getenv(testnet.RustAgentEnv) != "" {
		agent = "Keylime's Rust agent"
	}
	return "auth has " + agent, nil
}

// InitFleet runs "omen init", and loads the CAs that it created.
func InitFleet(ctx context.Context, env *Env) (string, error) {
	output, err := env.runAsOperator(ctx, 0, "omen init --yes --domain funlab.casa --keylime --virtual-roots "+testnet.VendorFile)
	if err != nil {
		return "", err
	}
	return commandLine(output), env.Network.LoadCAs(ctx)
}

// PlanFleet writes fleet.toml and runs "omen plan".
func PlanFleet(ctx context.Context, env *Env) (string, error) {
	if err := env.operator.WriteFile("fleet.toml", fleetFile); err != nil {
		return "", err
	}
	_, err := env.runAsOperator(ctx, exitDrift, "omen plan")
	return authTable, err
}

// ApplyFleet runs "omen apply", which joins both hosts. It then checks the files, the served
// certificate and the user of each Keylime service.
func ApplyFleet(ctx context.Context, env *Env) (string, error) {
	output, err := env.runAsOperator(ctx, 0, "omen apply --yes")
	if err != nil {
		return "", err
	}
	for _, e := range env.Endpoints() {
		if err := checkFiles(e.Host, e.Name, "keylime"); err != nil {
			return "", err
		}
		if err := env.checkServed(ctx, e); err != nil {
			return "", err
		}
		if err := checkUser(ctx, e, "keylime"); err != nil {
			return "", err
		}
	}
	_, err = env.runAsOperator(ctx, 0, "omen plan")
	return excerpt(output, "agent.keylime.funlab.casa"), err
}

// CheckUnapprovedHostRejected runs the join command, which is not secret, on a third host. That
// host must get no certificate without the operator's approval.
func CheckUnapprovedHostRejected(ctx context.Context, env *Env) (string, error) {
	h, err := env.Network.AddHost(ctx, "stranger", "10.10.2.80")
	if err != nil {
		return "", err
	}
	if err := h.WriteLocalConfig(nil); err != nil {
		return "", err
	}
	joinCommand, err := env.operator.Run(ctx, "omen join-command agent")
	if err != nil {
		return "", err
	}
	result, err := h.Run(ctx, "sh", "-c", strings.TrimSpace(joinCommand.Stdout)+" --no-wait")
	switch {
	case err != nil:
		return "", err
	case result.Code != exitPending:
		return "", result.ExitCodeError(h, exitPending)
	case h.Exists(testnet.CertsDir) || h.Exists("/etc/ssl/omen"):
		return "", errors.New("stranger has certificates")
	}
	return "", nil
}

// EnforceBoot sets boot = "enforce" for host auth. From then on, the host can log in only with the
// boot measurements that it has already reported.
func EnforceBoot(ctx context.Context, env *Env) (string, error) {
	if err := env.operator.WriteFile("fleet.toml", fleetFile+bootSetting); err != nil {
		return "", err
	}
	_, err := env.runAsOperator(ctx, 0, "omen apply --yes")
	return "", err
}

// ShowBootChange shows what "omen host auth" reports about the changed PCR.
func ShowBootChange(ctx context.Context, env *Env) (string, error) {
	output, err := env.runAsOperator(ctx, 0, "omen host auth")
	return excerpt(output, "PCR 7"), err
}
