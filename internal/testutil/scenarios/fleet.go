// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/testnet"
)

// fleetFile is the demo's fleet.toml. The table of auth comes last, so that a step can append to it.
const fleetFile = `server = "https://spire.funlab.casa:8200"

[host.spire]
address    = "10.10.2.62"
verifier   = ["verifier.keylime.funlab.casa"]
registrar  = ["registrar.keylime.funlab.casa"]
tenant     = ["tenant.keylime.funlab.casa"]
quarantine = true

[host.auth]
address       = "10.10.2.70"
agent         = ["agent.keylime.funlab.casa"]
agent_version = "0.2.9"
attest        = "base"
`

// FleetSteps returns the steps of the demo: an operator takes two hosts from installed Keylime
// packages to attestation, with omen and one fleet.toml.
func FleetSteps() []Step {
	return []Step{
		{"Two hosts start, each with its own TPM", BuildFleet},
		{"OpenBao starts on spire, with no hosts enrolled", StartNewOpenBao},
		{"Keylime is installed, without certificates", InstallStockKeylime},
		{"The operator sets up OpenBao", InitFleet},
		{"The operator describes the hosts in fleet.toml", PlanFleet},
		{"Both hosts join, and Keylime starts", ApplyFleet},
		{"keylime_tenant connects to the verifier and the registrar with mTLS", TalkAsTenant},
		{"Keylime rejects the agent's server certificate as a client certificate", RefuseServerCertificate},
		{"Keylime rejects another service's client certificate from the server CA", RefuseOthersClient},
		{"A host that was not approved gets no certificate", RefuseUnapproved},
		{"The operator enforces the boot measurements of auth", EnforceBoot},
		{"auth gets no certificate after its boot measurements change", RefuseMovedPCR},
		{"The operator sees which measurement changed", ShowAuth},
		{"auth reboots with its approved configuration", RebootAuth},
		{"The operator stores a runtime policy in the verifier", StorePolicy},
		{"Omen adds auth to the verifier, and Keylime attests it", AwaitAttested},
		{"Both hosts renew their certificates", RenewAgain},
		{"auth is still attested", StillAttested},
		{"auth runs a program that the policy does not allow", ViolatePolicy},
		{"Omen quarantines auth", AwaitQuarantine},
	}
}

// Exit codes of omen plan, and of omen-agent join --no-wait.
const (
	exitDrift   = 10
	exitPending = 9
)

// BuildFleet is [BuildWorld] with a wire between the hosts: omen reaches auth by ssh, and would
// take any address of its own network for this machine's.
func BuildFleet(ctx context.Context, env *Story) (summary string, err error) {
	if env.World, err = testnet.New(); err != nil {
		return "", err
	}
	if env.Spire, err = env.World.AddHost(ctx, testnet.Spire, testnet.SpireIP); err != nil {
		return "", err
	}
	if env.Auth, err = env.World.AddFarHost(ctx, testnet.Auth, testnet.AuthIP); err != nil {
		return "", err
	}
	if err := measureFirmware(env.Auth); err != nil {
		return "", err
	}
	return fmt.Sprintf("spire is %s and auth is %s, in private namespaces with real paths and ports", env.Spire.IP, env.Auth.IP), nil
}

// measureFirmware extends PCR 0, as the firmware does at each boot.
func measureFirmware(h *testnet.Host) error {
	firmware := sha256.Sum256([]byte("the firmware's version"))
	return h.TPM.Extend(0, tpm2.TPMAlgSHA256, firmware[:])
}

// StartNewOpenBao starts the server as people have it, and seats the operator on its host.
func StartNewOpenBao(ctx context.Context, env *Story) (summary string, err error) {
	if err = env.World.StartNewOpenBao(ctx, env.Spire); err != nil {
		return "", err
	}
	if env.operator, err = env.World.NewOperator(ctx); err != nil {
		return "", err
	}
	return testnet.BaoAddress + ": raft, static seal; the plugin is installed, and the operator can reach auth over SSH", env.operator.LetIn(ctx, env.Auth)
}

// InstallStockKeylime installs Keylime with its stock configuration, and a real agent on auth.
func InstallStockKeylime(ctx context.Context, env *Story) (summary string, err error) {
	if err := env.World.InstallStockKeylime(ctx, env.Spire, testnet.Verifier, testnet.Registrar, testnet.Tenant); err != nil {
		return "", err
	}
	if err := env.Spire.WriteMachineConfig(testnet.SpireCertificates()); err != nil {
		return "", err
	}
	if err := env.World.InstallStockKeylime(ctx, env.Auth, testnet.Agent); err != nil {
		return "", err
	}
	if env.agent, err = env.World.InstallKeylimeAgent(ctx, env.Auth); err != nil {
		return "", err
	}
	certificate := testnet.AgentCertificate(env.Auth.IP)
	certificate.AgentVersion = "" // fleet.toml has it
	if err := env.Auth.WriteMachineConfig([]testnet.Certificate{certificate}); err != nil {
		return "", err
	}
	agent := "Keylime's Python agent, adapted to behave like the Rust agent 0.2.9"
	if os.Getenv(testnet.RustAgentVariable) != "" {
		agent = "Keylime's Rust agent"
	}
	return "Keylime has its stock configuration; agent.toml only names the software TPM and starts Keylime without systemd\n" +
		"auth has " + agent + ", which shares one TPM with omen-agent", nil
}

// runAsOperator is what the operator types and reads, which has to end with this code.
func (env *Story) runAsOperator(ctx context.Context, wantCode int, command string) (string, error) {
	result, err := env.operator.Types(ctx, command)
	if err == nil && result.Code != wantCode {
		err = result.Unexpected(env.Spire, wantCode)
	}
	return "spire# " + command + "\n" + strings.TrimSpace(result.Stdout), err
}

// InitFleet makes OpenBao ready.
func InitFleet(ctx context.Context, env *Story) (string, error) {
	output, err := env.runAsOperator(ctx, 0, "omen init --yes --virtual-roots "+testnet.VendorFile)
	if err != nil {
		return "", err
	}
	return output, env.World.LearnRoots(ctx)
}

// PlanFleet writes the fleet file, and looks at what would change.
func PlanFleet(ctx context.Context, env *Story) (string, error) {
	if err := env.operator.Write("fleet.toml", fleetFile); err != nil {
		return "", err
	}
	file, err := env.runAsOperator(ctx, 0, "cat fleet.toml")
	if err != nil {
		return "", err
	}
	plan, err := env.runAsOperator(ctx, exitDrift, "omen plan")
	return file + "\n" + plan, err
}

// ApplyFleet has both machines join, and looks at what their services serve.
func ApplyFleet(ctx context.Context, env *Story) (string, error) {
	output, err := env.runAsOperator(ctx, 0, "omen apply --yes")
	if err != nil {
		return "", err
	}
	for _, e := range env.Endpoints() {
		if err := errors.Join(checkFiles(e.Host, e.Name, "keylime"), env.checkServed(ctx, e), checkUser(ctx, e, "keylime")); err != nil {
			return "", err
		}
	}
	plan, err := env.runAsOperator(ctx, 0, "omen plan")
	return output + "\n" + plan, err
}

// RefuseUnapproved has a third host type the line by which hosts join, which is no secret.
func RefuseUnapproved(ctx context.Context, env *Story) (string, error) {
	h, err := env.World.AddHost(ctx, "stranger", "10.10.2.80")
	if err != nil {
		return "", err
	}
	if err := h.WriteMachineConfig(nil); err != nil {
		return "", err
	}
	joinCommand, err := env.operator.Types(ctx, "omen join-line agent")
	if err != nil {
		return "", err
	}
	result, err := h.Run(ctx, "sh", "-c", strings.TrimSpace(joinCommand.Stdout)+" --no-wait")
	switch {
	case err != nil:
		return "", err
	case result.Code != exitPending:
		return "", result.Unexpected(h, exitPending)
	case h.Exists(testnet.CertsDir) || h.Exists("/etc/ssl/omen"):
		return "", errors.New("stranger has certificates")
	}
	return fmt.Sprintf("stranger: %s; exit code %d", strings.Join(strings.Fields(result.Stdout), " "), result.Code), nil
}

// EnforceBoot has the fleet file say that auth is let in by the boot that it has shown alone.
func EnforceBoot(ctx context.Context, env *Story) (string, error) {
	if err := env.operator.Write("fleet.toml", fleetFile+"boot          = \"enforce\"\n"); err != nil {
		return "", err
	}
	file, err := env.runAsOperator(ctx, 0, "tail -n 6 fleet.toml")
	if err != nil {
		return "", err
	}
	output, err := env.runAsOperator(ctx, 0, "omen apply --yes")
	return file + "\n" + output, err
}

// ShowAuth shows the record of auth.
func ShowAuth(ctx context.Context, env *Story) (string, error) {
	return env.runAsOperator(ctx, 0, "omen host auth")
}
