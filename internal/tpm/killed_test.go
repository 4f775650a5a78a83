// SPDX-License-Identifier: Apache-2.0

package tpm_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"testing"

	"github.com/google/go-tpm/tpm2"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// Environment variables that configure the child process.
const (
	childDeviceEnv = "OMEN_TEST_VICTIM_DEVICE"
	childKillAtEnv = "OMEN_TEST_VICTIM_COMMAND" // number of the TPM command before which the child dies
)

func TestMain(m *testing.M) {
	if device := os.Getenv(childDeviceEnv); device != "" {
		if err := runChild(device); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// runChild runs SRK operations on device, and sends itself SIGKILL just before the configured
// command.
func runChild(device string) error {
	n, err := strconv.Atoi(os.Getenv(childKillAtEnv))
	if err != nil {
		return err
	}
	ctx := context.Background()
	conn, err := tpm.Open(ctx, tpm.Config{Device: device, Observe: func(string) {
		n--
		if n == 0 {
			_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
			select {}
		}
	}})
	if err != nil {
		return err
	}
	storage, err := conn.Storage(ctx, nil)
	if err != nil {
		return err
	}
	values, err := conn.ReadPCRs(ctx, tpm2.TPMAlgSHA256, []int{7})
	if err != nil {
		return err
	}
	current := tpm.SealPolicy{Bank: tpm2.TPMAlgSHA256, PCRs: []int{7}, States: [][][]byte{{values[7]}}}
	for _, name := range []string{"certification", "secrets"} {
		if err := storageOperations(current)[name](ctx, conn, storage); err != nil {
			return err
		}
	}
	return errors.Join(storage.Close(ctx), conn.Close())
}

// runChildUntilKilled runs the child process, and reports whether it was killed before it finished.
func runChildUntilKilled(t *testing.T, device string, killAt int) bool {
	t.Helper()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	child := exec.CommandContext(t.Context(), self)
	child.Env = append(os.Environ(), childDeviceEnv+"="+device, childKillAtEnv+"="+strconv.Itoa(killAt))
	output, err := child.CombinedOutput()
	var exit *exec.ExitError
	if errors.As(err, &exit) && exit.Sys().(syscall.WaitStatus).Signal() == syscall.SIGKILL {
		return true
	}
	if err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return false
}

// A process that is killed between two commands leaves objects and sessions in an emulator. The
// next Open must flush them before it does anything else.
func TestOpenFlushesHandlesOfKilledClient(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	totalLeaked := 0
	for n := 1; runChildUntilKilled(t, sim.Device(), n); n += 2 {
		leaked, err := sim.Leaks()
		if err != nil {
			t.Fatal(err)
		}
		totalLeaked += len(leaked)
		conn, err := tpm.Open(t.Context(), tpm.Config{Device: sim.Device()})
		if err != nil {
			t.Fatalf("killed before command %d: %v", n, err)
		}
		if err := conn.Close(); err != nil {
			t.Error(err)
		}
		if remaining, err := sim.Leaks(); err != nil || len(remaining) != 0 {
			t.Fatalf("killed before command %d: %x were left, %x are (%v)", n, leaked, remaining, err)
		}
	}
	if totalLeaked == 0 {
		t.Error("the victim never left anything")
	}
}

// Restarting the emulator discards a killed process's handles. The same handle values may then
// belong to another program, so Open must not flush them.
func TestOpenIgnoresHandlesFromBeforeRestart(t *testing.T) {
	testenv.Require(t, testenv.Swtpm())
	sim := tpmsim.Start(t)
	for n := 1; ; n++ {
		if !runChildUntilKilled(t, sim.Device(), n) {
			t.Fatal("the victim never left anything")
		}
		leaked := must.Get(sim.Leaks())(t)
		if len(leaked) > 0 {
			must.OK(t, sim.Flush(leaked...))
			break
		}
	}
	if err := sim.Reboot(); err != nil {
		t.Fatal(err)
	}
	occupied, err := sim.Occupy(1)
	if err != nil {
		t.Fatal(err)
	}
	conn, counter := openTPM(t, sim)
	if counter.Total() != 0 {
		t.Errorf("sent %v", counter.Counts())
	}
	if err := conn.Close(); err != nil {
		t.Error(err)
	}
	if err := sim.Flush(occupied...); err != nil {
		t.Errorf("flush the other program's key: %v", err)
	}
}
