// SPDX-License-Identifier: Apache-2.0

// Command agentonce performs one operation of omen-agent for the crash tests:
//
//	agentonce ROOT join URL DIGEST DEVICE PROFILE...
//	agentonce ROOT secrets
//	agentonce ROOT unseal
//
// It must be started in its own mount namespace, where it mounts ROOT/run, ROOT/srv and
// ROOT/var/lib over the real directories. Unlike omen-agent, it makes all file system calls from
// the main thread, so strace without -f counts them in a reproducible order.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"syscall"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/join"
	"funlab.casa/omen/internal/shared/config"
)

const configPath = "/srv/omen-agent/agent.toml"

// The main goroutine stays on the main thread only if it is locked during initialization.
func init() { runtime.LockOSThread() }

func main() {
	if err := run(context.Background(), os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "agentonce: error:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, args []string) error {
	if len(args) < 2 {
		return errors.New("usage: agentonce ROOT join|secrets|unseal [ARGUMENT...]")
	}
	if err := mountHost(args[0]); err != nil {
		return err
	}
	log := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn}))
	if args[1] == "join" {
		return runJoin(ctx, log, args[2:])
	}
	cfg, err := config.Load(configPath)
	if err != nil {
		return err
	}
	a, err := agent.New(cfg, log)
	if err != nil {
		return err
	}
	switch args[1] {
	case "secrets":
		_, err = a.FetchSecrets(ctx)
	case "unseal":
		_, err = a.UnsealSecrets(ctx)
	default:
		err = fmt.Errorf("unknown operation %q", args[1])
	}
	return err
}

func mountHost(root string) error {
	for _, dir := range []string{"/run", "/srv", "/var/lib"} {
		if err := syscall.Mount(root+dir, dir, "", syscall.MS_BIND, ""); err != nil {
			return fmt.Errorf("mount %s: %w", dir, err)
		}
	}
	return nil
}

func runJoin(ctx context.Context, log *slog.Logger, args []string) error {
	if len(args) < 4 {
		return errors.New("usage: agentonce ROOT join URL DIGEST DEVICE [PROFILE...]")
	}
	command, err := join.ParseCommand(args[0], args[1], args[3:])
	if err != nil {
		return err
	}
	j := &join.Join{
		Command: command, ConfigPath: configPath, Device: args[2], Log: log,
		OnPendingApproval: func(attest.Code, bool) error { return nil },
		WatchProgress:     func(*agent.Agent) func() { return func() {} },
	}
	_, err = j.Run(ctx)
	return err
}
