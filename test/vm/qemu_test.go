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
	// In kernelCommandLine, no_timer_check disables the kernel's timer test, which can fail under
	// emulation on a busy machine. panic=-1 makes QEMU exit if the kernel panics.
	kernelCommandLine = "root=/dev/nvme0n1 rw console=ttyS0 no_timer_check panic=-1"
	// guestTimeout limits a boot, a shutdown or a command in the guest. It only catches a hang: an
	// emulated boot usually takes half a minute, but over four minutes on a busy machine.
	guestTimeout = 15 * time.Minute
)

// A virtualMachine is a QEMU VM with UEFI firmware, a TPM 2.0, one disk and a network interface.
// The files in dir and the TPM's state survive a power loss.
type virtualMachine struct {
	*guestAgent
	dir           string
	tpm           *tpmsim.State
	netdevOptions string        // additional options for QEMU's -netdev
	extraArgs     []string      // additional arguments for QEMU
	emulated      bool          // use TCG, because /dev/kvm is missing or broken
	extraBootTime time.Duration // added to guestTimeout for an emulated boot

	qemu   *os.Process
	exited chan struct{}
}

// newVirtualMachine creates a VM whose disk is a copy of the directory root. The disk is ext4 on
// NVMe, so no initrd is needed: the kernel has both drivers built in, as well as the TPM drivers.
func newVirtualMachine(ctx context.Context, dir, root string, tpm *tpmsim.State, netdevOptions string) (*virtualMachine, error) {
	vm := &virtualMachine{dir: dir, tpm: tpm, netdevOptions: netdevOptions}
	vm.guestAgent = &guestAgent{socket: vm.path("guest")}
	if err := copyFile(ovmfVars, vm.path("variables")); err != nil {
		return nil, fmt.Errorf("%w: run test/setup/debian-root.sh", err)
	}
	if err := copyFile(filepath.Join(root, "vmlinuz"), vm.path("kernel")); err != nil {
		return nil, err
	}
	output, err := exec.CommandContext(ctx, "mke2fs", "-q", "-t", "ext4", "-d", root, vm.path("disk"), diskSize).CombinedOutput()
	if err != nil {
		return nil, fmt.Errorf("create the disk image: %w: %s", err, output)
	}
	_, err = os.Stat("/dev/kvm")
	vm.emulated = err != nil
	return vm, nil
}

func copyFile(from, to string) error {
	data, err := os.ReadFile(from)
	if err != nil {
		return err
	}
	return os.WriteFile(to, data, 0o600)
}

func (vm *virtualMachine) path(name string) string { return filepath.Join(vm.dir, name) }

// boot starts the VM and returns when the guest agent responds, which may be before systemd has
// finished booting. If a boot with KVM fails, this boot and all later boots use emulation, because
// /dev/kvm can exist without working.
func (vm *virtualMachine) boot(ctx context.Context, kernelArgs ...string) error {
	err := vm.bootOnce(ctx, kernelArgs)
	if err == nil || vm.emulated {
		return err
	}
	vm.emulated = true
	if err := vm.powerOff(); err != nil {
		return err
	}
	return vm.bootOnce(ctx, kernelArgs)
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
	qemu := exec.CommandContext(ctx, "qemu-system-x86_64", append(vm.qemuArgs(kernelArgs), vm.extraArgs...)...)
	qemu.Stdout, qemu.Stderr = log, log
	if err := qemu.Start(); err != nil {
		return fmt.Errorf("%w: run test/setup/debian-root.sh", err)
	}
	vm.qemu = qemu.Process
	vm.exited = make(chan struct{})
	go func(exited chan<- struct{}) {
		defer close(exited)
		_ = qemu.Wait()
	}(vm.exited)
	return nil
}

// startTPM starts swtpm in the powered-off state. QEMU powers the TPM on, and the firmware sends
// TPM2_Startup. swtpm exits when QEMU does.
func (vm *virtualMachine) startTPM(ctx context.Context) error {
	control := vm.path("tpm")
	_ = os.Remove(control) // stale socket from the previous boot
	swtpm := exec.CommandContext(ctx, "swtpm", "socket", "--tpm2", "--terminate",
		"--tpmstate", "dir="+vm.tpm.Dir(), "--ctrl", "type=unixio,mode=0600,path="+control, "--log", "level=1,file="+vm.path("tpm.log"))
	if err := swtpm.Start(); err != nil {
		return err
	}
	go func() { _ = swtpm.Wait() }()
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	return wait.Poll(ctx, func(context.Context) error {
		_, err := os.Stat(control)
		return err
	})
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

// fatalError returns an error if the guest can never respond. It also checks QEMU's log, because
// QEMU keeps running after a KVM internal error.
func (vm *virtualMachine) fatalError() error {
	select {
	case <-vm.exited:
		return errors.New("QEMU has exited")
	default:
	}
	if strings.Contains(vm.tail("qemu"), "KVM internal error") {
		return errors.New("/dev/kvm does not work")
	}
	return nil
}

// tail returns the last 10,000 bytes of a file in the VM's directory.
func (vm *virtualMachine) tail(name string) string {
	text, err := os.ReadFile(vm.path(name))
	if err != nil {
		return err.Error()
	}
	return string(text[max(0, len(text)-10000):])
}

// waitForExit waits until QEMU exits, which happens when the guest powers off or reboots.
func (vm *virtualMachine) waitForExit() error {
	select {
	case <-vm.exited:
		return vm.disconnect()
	case <-time.After(guestTimeout):
		return errors.New("the VM did not power off:\n" + vm.tail("console"))
	}
}

// powerOff simulates a power loss by killing QEMU.
func (vm *virtualMachine) powerOff() error {
	if vm.qemu == nil {
		return nil
	}
	if err := vm.qemu.Kill(); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return err
	}
	return vm.waitForExit()
}
