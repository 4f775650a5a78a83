// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"fmt"
	"io"
	"strings"

	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/util/termwrap"
)

// An Env holds the test network and the state that the steps of a scenario share.
type Env struct {
	Network *testnet.Network
	Spire   *testnet.Host // runs OpenBao and Keylime's verifier, registrar and tenant
	Auth    *testnet.Host // runs the Keylime agent

	// Only [FleetSteps] sets the following fields.
	operator *testnet.Operator
	agent    *testnet.KeylimeAgent // runs on Auth
	// transcript holds the operator's commands of the current step, with their whole output.
	transcript []exchange
}

// A Step is one step of a scenario. Run returns a short summary of what it observed, or ""
// if the name says it all.
type Step struct {
	Name string
	Run  func(context.Context, *Env) (string, error)
}

// ManualSteps returns a scenario that configures OpenBao directly, without omen. Each step depends
// on the steps before it.
func ManualSteps() []Step {
	return []Step{
		{"two hosts start, each with its own TPM", StartHosts},
		{"OpenBao starts on spire and creates the CAs", StartOpenBao},
		{"Keylime is installed, with no certificate", InstallKeylime},
		{"the operator enrols both hosts by their TPMs", EnrolHosts},
		{"omen-agent renews on spire and starts verifier and registrar", RenewSpireHost},
		{"omen-agent renews on auth and starts the fake Keylime agent", RenewAuthHost},
		{"keylime_tenant connects with mTLS to verifier and registrar", QueryAsTenant},
		{"the Keylime agent accepts the verifier's client certificate", QueryAgent},
		{"the agent's server certificate is rejected as a client certificate", CheckServerCertRejected},
		{"a client certificate from the server CA is rejected", CheckForeignClientRejected},
		{"a second renewal serves new certificates", RenewAgain},
		{"a host that is not enrolled gets no certificate", CheckUnenrolledHostRejected},
		{"a host whose boot measurements changed gets no certificate", CheckChangedPCRRejected},
	}
}

// RunSteps runs steps in order, and prints the name and summary of each to out. It stops at the
// first error, and then prints the whole output of the operator's commands in that step.
func (env *Env) RunSteps(ctx context.Context, out io.Writer, steps []Step) error {
	for _, step := range steps {
		fmt.Fprintf(out, "* %s\n", step.Name)
		env.transcript = nil
		summary, err := step.Run(ctx, env)
		if err != nil {
			for _, e := range env.transcript {
				printIndented(out, operatorPrompt+e.command+"\n"+e.output)
			}
			return fmt.Errorf("%s: %w", step.Name, err)
		}
		printIndented(out, summary)
	}
	return nil
}

func printIndented(out io.Writer, text string) {
	wrapped := termwrap.NewWriter(out, termwrap.Width(out))
	for line := range strings.Lines(text) {
		fmt.Fprintf(wrapped, "    %s\n", strings.TrimSuffix(line, "\n"))
	}
}

// Close shuts down the test network, if a step has created it.
func (env *Env) Close() error {
	if env.Network == nil {
		return nil
	}
	return env.Network.Close()
}
