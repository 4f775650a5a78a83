// SPDX-License-Identifier: Apache-2.0

//go:build long

package soak_test

import (
	"context"
	"syscall"
	"time"

	"funlab.casa/omen/internal/util/sleep"
)

// A fault is a failure that the test injects during a renewal. It may end before or after that
// renewal finishes.
type fault struct {
	name           string
	inject         func(ctx context.Context) error
	repair         func(ctx context.Context) error
	duration       time.Duration
	mayFailRenewal bool // whether the fault may cause a renewal to fail
}

// randomFault returns a random fault with a random duration. Half of the time it returns the fault
// "none", which does nothing.
func (env *soakEnv) randomFault() fault {
	if env.random.IntN(2) == 0 {
		return fault{name: "none"}
	}
	f := env.faults[env.random.IntN(len(env.faults))]
	f.duration = time.Duration(env.random.IntN(1500)) * time.Millisecond
	return f
}

// runFault injects f after a random delay, and repairs it after f.duration. Short delays are more
// likely, because a renewal uses OpenBao and the TPM at its start.
func (env *soakEnv) runFault(ctx context.Context, f fault) error {
	if f.inject == nil {
		return nil
	}
	sleep.For(ctx, time.Duration(env.random.IntN(1+env.random.IntN(150)))*time.Millisecond)
	if err := f.inject(ctx); err != nil {
		return err
	}
	if f.repair == nil {
		return nil
	}
	sleep.For(ctx, f.duration)
	return f.repair(ctx)
}

func (env *soakEnv) allFaults() []fault {
	bao := env.scenario.Network.Bao
	tpm := env.host.TPM
	signalBao := func(s syscall.Signal) func(context.Context) error {
		return func(context.Context) error { return bao.Process.Signal(s) }
	}
	onHost := func(script string) func(context.Context) error {
		return func(ctx context.Context) error {
			_, err := env.host.MustRun(ctx, "sh", "-c", script)
			return err
		}
	}
	return []fault{
		{name: "OpenBao killed", repair: bao.Start, inject: func(context.Context) error {
			if err := bao.Process.Signal(syscall.SIGKILL); err != nil {
				return err
			}
			<-bao.Process.Done()
			return nil
		}},
		{name: "OpenBao frozen", inject: signalBao(syscall.SIGSTOP), repair: signalBao(syscall.SIGCONT)},
		{name: "TPM frozen", inject: func(context.Context) error { return tpm.Freeze() }, repair: func(context.Context) error { return tpm.Thaw() }},
		{name: "TPM reset", inject: func(ctx context.Context) error { return resetTPM(ctx, tpm) }},
		{
			name:           "disk full",
			inject:         onHost("dd if=/dev/zero of=" + stateDir + "/fill bs=64k 2>/dev/null; test -s " + stateDir + "/fill"),
			repair:         onHost("rm " + stateDir + "/fill"),
			mayFailRenewal: true,
		},
		{
			name:           "disk read-only",
			inject:         onHost("mount -o remount,ro " + stateDir + " || true"),
			repair:         onHost("mount -o remount,rw " + stateDir),
			mayFailRenewal: true,
		},
		// A renewal fails if this kills the service while it is starting.
		{name: "service killed", inject: onHost("pkill -KILL -x keylime_agent || true"), mayFailRenewal: true},
		{name: "state removed", inject: onHost("rm -rf " + stateDir + "/state")},
	}
}
