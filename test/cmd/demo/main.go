// SPDX-License-Identifier: Apache-2.0

// Command demo runs [scenarios.DemoParts]: two hosts with software TPMs join a real OpenBao, and a
// real Keylime attests one of them. It needs root to create namespaces, and leaves nothing behind.
// With KEEP=1 the hosts keep running until Ctrl-C.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// demoTimeout limits the whole demo. It only catches a hang: a slow, busy machine needs five minutes.
const demoTimeout = 15 * time.Minute

const introduction = `
This demo runs OpenBao, Keylime and Omen on two simulated hosts, each with a
software TPM. "spire" and "auth" are only the names of these hosts:

  spire  runs OpenBao and Keylime's servers, and the operator works there
  auth   is an ordinary server, which Keylime attests (checks for tampering)
`

const nextStep = `
To explore these hosts in a shell, run: KEEP=1 make demo
Next, set up your own hosts with the quick start in README.md.
`

func main() { testnet.Main(run) }

func run() int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	env := &scenarios.Env{}
	// Ignore the error, because the kernel kills the sandbox when this process exits.
	defer func() { _ = env.Close() }()
	fmt.Print(introduction)
	err := runSteps(ctx, env)
	if err != nil {
		printFailure(env, err)
	}
	if os.Getenv("KEEP") == "1" && env.Network != nil && ctx.Err() == nil {
		waitForInterrupt(ctx, env.Network)
	}
	if err != nil {
		return 1
	}
	fmt.Print(nextStep)
	fmt.Println("demo: ok")
	return 0
}

func runSteps(ctx context.Context, env *scenarios.Env) error {
	ctx, cancel := context.WithTimeout(ctx, demoTimeout)
	defer cancel()
	for i, part := range scenarios.DemoParts() {
		title := fmt.Sprintf("Part %d: %s", i+1, part.Title)
		fmt.Printf("\n%s\n%s\n", title, strings.Repeat("=", len(title)))
		err := env.RunSteps(ctx, os.Stdout, part.Steps)
		if err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			return fmt.Errorf("timed out after %s: %w", demoTimeout, err)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func printFailure(env *scenarios.Env, err error) {
	if env.Network != nil {
		if logs := env.Network.TailLogs(15); logs != "" {
			fmt.Print("\nLast lines of the logs:\n", logs)
		}
	}
	fmt.Printf("\ndemo: failed: %v\n", err)
}

// waitForInterrupt prints how to open a shell on each host, and keeps the hosts running until ctx
// is canceled.
func waitForInterrupt(ctx context.Context, network *testnet.Network) {
	fmt.Print("\nThe hosts keep running until you press Ctrl-C. For a shell on a host, run as root in another terminal:\n")
	for _, h := range network.Hosts() {
		fmt.Printf("  %-9s %s\n", h.Name, network.ShellCommand(h))
	}
	fmt.Printf("To use the omen command, first run on spire: cd %s && . ./.profile\n", testnet.OperatorHome)
	<-ctx.Done()
	fmt.Println()
}
