// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"fmt"
	"io"
	"strings"
	"time"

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
}

// A Step is one step of a scenario. Run returns a short summary of what it observed.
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

// RunSteps runs steps in order, and prints the name, summary and duration of each to out. It stops
// at the first error.
func (env *Env) RunSteps(ctx context.Context, out io.Writer, steps []Step) error {
	start := time.Now()
	for i, step := range steps {
		stepStart := time.Now()
		fmt.Fprintf(out, "%2d  %s\n", i+1, step.Name)
		summary, err := step.Run(ctx, env)
		if err != nil {
			return fmt.Errorf("step %d, %s: %w", i+1, step.Name, err)
		}
		wrapped := termwrap.NewWriter(out, termwrap.Width(out))
		fmt.Fprintf(wrapped, "    %s  (%.1f s)\n", strings.ReplaceAll(summary, "\n", "\n    "), time.Since(stepStart).Seconds())
	}
	fmt.Fprintf(out, "\n%d steps in %.0f s\n", len(steps), time.Since(start).Seconds())
	return nil
}

// Close shuts down the test network, if a step has created it.
func (env *Env) Close() error {
	if env.Network == nil {
		return nil
	}
	return env.Network.Close()
}
