// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
	"funlab.casa/omen/tpmsim"
)

const (
	ovmfCode = "/usr/share/OVMF/OVMF_CODE_4M.fd"
	ovmfVars = "/usr/share/OVMF/OVMF_VARS_4M.fd"
	diskSize = "1536M"
	// kernelCommandLine lets no busy machine fail the kernel's test of an emulated timer, and ends
	// QEMU when the kernel panics.
	kernelCommandLine = "root=/dev/nvme0n1 rw console=ttyS0 no_timer_check panic=-1"
	// guestTimeout is how long a guest may take to answer; emulated and beside other tests it
	// takes half a minute.
	guestTimeout = 4 * time.Minute
)

// A virtualMachine has UEFI firmware, a TPM 2.0, one disk and a network. What lies in its
// folder, and in the TPM, outlives a power cut.
type virtualMachine struct {
	*guestAgent
	dir           string
	tpm           *tpmsim.State
	netdevOptions string        // QEMU's -netdev
	emulated      bool          // by instructions, since /dev/kvm does not serve
	extraBootTime time.Duration // how much longer an emulated boot may take

	qemu   *os.Process
	exited chan struct{}
}

// newVirtualMachine makes one with a copy of a root on its disk. A disk of ext4 on NVMe needs
// no initial RAM disk: this kernel has both built in, as it has the TPM's drivers.
func newVirtualMachine(ctx context.Context, dir, root string, tpm *tpmsim.State, netdevOptions string) (*virtualMachine, error) {
	vm := &virtualMachine{dir: dir, tpm: tpm, netdevOptions: netdevOptions}
	vm.guestAgent = &guestAgent{socket: vm.path("guest")}
	vars, err := os.ReadFile(ovmfVars)
	if err := errors.Join(err, os.WriteFile(vm.path("variables"), vars, 0o600)); err != nil {
		return nil, fmt.Errorf("%w: run test/setup/debian-root.sh", err)
	}
	kernel, err := os.ReadFile(filepath.Join(root, "vmlinuz"))
	if err := errors.Join(err, os.WriteFile(vm.path("kernel"), kernel, 0o600)); err != nil {
		return nil, err
	}
	output, err := exec.CommandContext(ctx, "mke2fs", "-q", "-t", "ext4", "-d", root, vm.path("disk"), diskSize).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("make the disk: %w: %s", err, output)
	}
	_, err = os.Stat("/dev/kvm")
	vm.emulated = err != nil
	return vm, nil
}

func (vm *virtualMachine) path(name string) string { return filepath.Join(vm.dir, name) }

// boot switches on and returns when the guest answers; jobs of its boot may be left.
// /dev/kvm may be there and be no use: then, and from then on, the computer is emulated.
func (vm *virtualMachine) boot(ctx context.Context, kernelArgs ...string) error {
	err := vm.bootOnce(ctx, kernelArgs)
	if err == nil || vm.emulated {
		return err
	}
	vm.emulated = true
	return errors.Join(vm.powerOff(), vm.bootOnce(ctx, kernelArgs))
}

func (vm *virtualMachine) bootOnce(ctx context.Context, kernelArgs []string) error {
	if err := vm.startTPM(ctx); err != nil {
		return err
	}
	if err := vm.startQEMU(ctx, kernelArgs); err != nil {
		return err
	}
	timeout := guestTimeout
	if vm.emulated {
		timeout += vm.extraBootTime
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := vm.waitUntilReady(ctx, vm.fatalError); err != nil {
		return fmt.Errorf("boot: %w\n%s\n%s", err, vm.tail("qemu"), vm.tail("console"))
	}
	return nil
}

func (vm *virtualMachine) startQEMU(ctx context.Context, kernelArgs []string) error {
	log, err := os.Create(vm.path("qemu"))
	if err != nil {
		return err
	}
	defer log.Close()
	qemu := exec.CommandContext(ctx, "qemu-system-x86_64", vm.qemuArgs(kernelArgs)...)
	qemu.Stdout, qemu.Stderr = log, log
	if err := qemu.Start(); err != nil {
		return fmt.Errorf("%w: run test/setup/debian-root.sh", err)
	}
	vm.qemu, vm.exited = qemu.Process, make(chan struct{})
	go func(exited chan<- struct{}) { defer close(exited); _ = qemu.Wait() }(vm.exited)
	return nil
}

// startTPM starts the TPM without power: QEMU gives it, and the firmware starts it up. It
// ends when QEMU does.
func (vm *virtualMachine) startTPM(ctx context.Context) error {
	control := vm.path("tpm")
	_ = os.Remove(control) // of the boot before
	swtpm := exec.CommandContext(ctx, "swtpm", "socket", "--tpm2", "--terminate",
		"--tpmstate", "dir="+vm.tpm.Dir(), "--ctrl", "type=unixio,mode=0600,path="+control, "--log", "level=1,file="+vm.path("tpm.log"))
	if err := swtpm.Start(); err != nil {
		return err
	}
	go func() { _ = swtpm.Wait() }()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error { _, err := os.Stat(control); return err })
}

func (vm *virtualMachine) qemuArgs(kernelArgs []string) []string {
	accelerator := []string{"-accel", "kvm", "-cpu", "host"}
	if vm.emulated {
		accelerator = []string{"-accel", "tcg", "-cpu", "max"}
	}
	return append(accelerator, "-machine", "q35", "-m", "1024",
		"-nodefaults", "-no-user-config", "-display", "none", "-no-reboot", "-serial", "file:"+vm.path("console"),
		"-drive", "if=pflash,format=raw,unit=0,readonly=on,file="+ovmfCode,
		"-drive", "if=pflash,format=raw,unit=1,file="+vm.path("variables"),
		"-drive", "if=none,id=disk,format=raw,cache=unsafe,file="+vm.path("disk"), "-device", "nvme,drive=disk,serial=omen",
		"-chardev", "socket,id=tpm,path="+vm.path("tpm"), "-tpmdev", "emulator,id=tpm,chardev=tpm", "-device", "tpm-crb,tpmdev=tpm",
		"-netdev", "user,id=network,"+vm.netdevOptions, "-device", "virtio-net-pci,netdev=network",
		"-chardev", "socket,id=guest,server=on,wait=off,path="+vm.socket,
		"-device", "virtio-serial-pci", "-device", "virtserialport,chardev=guest,name=org.qemu.guest_agent.0",
		"-kernel", vm.path("kernel"),
		"-append", strings.Join(append([]string{kernelCommandLine}, kernelArgs...), " "))
}

// fatalError is why no guest will answer any more. QEMU stays when the kernel's virtualisation
// gives up.
func (vm *virtualMachine) fatalError() error {
	select {
	case <-vm.exited:
		return errors.New("QEMU has ended")
	default:
	}
	if strings.Contains(vm.tail("qemu"), "KVM internal error") {
		return errors.New("/dev/kvm does not serve")
	}
	return nil
}

// tail is the end of what is in a file of the folder.
func (vm *virtualMachine) tail(name string) string {
	text, err := os.ReadFile(vm.path(name))
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-10000):])
}

// waitForExit waits until the computer has switched itself off, or would start again.
func (vm *virtualMachine) waitForExit() error {
	select {
	case <-vm.exited:
		return vm.disconnect()
	case <-time.After(guestTimeout):
		return errors.New("the computer does not switch itself off:\n" + vm.tail("console"))
	}
}

// powerOff cuts its power.
func (vm *virtualMachine) powerOff() error {
	if vm.qemu == nil {
		return nil
	}
	if err := vm.qemu.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return vm.waitForExit()
}
