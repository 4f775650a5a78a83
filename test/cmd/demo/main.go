// SPDX-License-Identifier: Apache-2.0

// Command demo runs [scenarios.FleetSteps]: two hosts with software TPMs join a real OpenBao, and a
// real Keylime attests one of them. It needs root to create namespaces, and leaves nothing behind.
// With KEEP=1 the hosts keep running until Ctrl-C.
package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"funlab.casa/omen/internal/testutil/scenarios"
	"funlab.casa/omen/internal/testutil/testnet"
)

// limit is well over what a slow machine needs for the story.
const limit = 5 * time.Minute

func main() { testnet.Main(play) }

func play() int {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	s := &scenarios.Story{}
	defer func() { _ = s.Close() }() // the kernel ends what is left
	fmt.Print("Omen: from two TPMs to a host that Keylime attests, with real components.\n\n")
	err := playWithin(ctx, s)
	if err != nil {
		tellFailure(s, err)
	}
	if os.Getenv("KEEP") == "1" && s.World != nil && ctx.Err() == nil {
		keep(ctx, s.World)
	}
	if err != nil {
		return 1
	}
	fmt.Println("demo: ok")
	return 0
}

func playWithin(ctx context.Context, s *scenarios.Story) error {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	return s.Play(ctx, os.Stdout, scenarios.FleetSteps())
}

func tellFailure(s *scenarios.Story, err error) {
	if s.World != nil {
		if logs := s.World.Logs(15); logs != "" {
			fmt.Print("\nThe ends of the logs:\n", logs)
		}
	}
	fmt.Printf("\ndemo: failed: %v\n", err)
}

// keep leaves the world to a person.
func keep(ctx context.Context, w *testnet.World) {
	fmt.Print("\nKEEP=1: the world stays until Ctrl-C. As root, in another terminal:\n")
	for _, h := range w.Hosts() {
		fmt.Printf("  %-9s %s\n", h.Name, w.Shell(h))
	}
	fmt.Printf("On spire, to type omen as the operator: cd %s && . ./.profile\n", testnet.OperatorHome)
	<-ctx.Done()
	fmt.Println()
}
