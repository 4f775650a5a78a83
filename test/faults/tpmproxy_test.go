// SPDX-License-Identifier: Apache-2.0

package faults_test

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/tpmsim"
)

// A tpmFault describes the command at which the TPM loses power, and for how long.
type tpmFault struct {
	command        string // TCG command name, or "" to match every command
	occurrence     int    // 1-based index of the matching command that triggers the fault
	afterExecution bool   // execute the command, but drop the response
	persistent     bool   // stay off until restorePower instead of rebooting
}

// A tpmProxy forwards commands from omen-agent to the host's TPM. It records the commands, and can
// simulate a power loss.
type tpmProxy struct {
	host *testnet.Host
	path string

	mu          sync.Mutex
	listener    net.Listener
	armedFault  *tpmFault
	matches     int
	triggered   chan struct{} // closed when the TPM has lost power
	commands    []string      // names of the commands sent since the last call to arm
	lostHandles int           // number of objects and sessions loaded when power was cut
	quoteHook   func()        // called once, before the next Quote command
	err         error         // errors of the proxy itself, reported at cleanup
}

func newTPMProxy(t *testing.T, h *testnet.Host) *tpmProxy {
	t.Helper()
	p := &tpmProxy{host: h, path: filepath.Join(filepath.Dir(h.TPM.Socket()), "lead")}
	must.OK(t, p.listen())
	t.Cleanup(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		_ = p.listener.Close()
		must.OK(t, p.err)
	})
	return p
}

// device returns the address of the proxy in the format of the device setting in agent.toml.
func (p *tpmProxy) device() string { return "unix:" + p.path }

func (p *tpmProxy) listen() error {
	listener, err := (&net.ListenConfig{}).Listen(context.Background(), "unix", p.path)
	if err != nil {
		return err
	}
	p.listener = listener
	go func() {
		for {
			connection, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serve(connection)
		}
	}()
	return nil
}

// serve forwards commands until the connection to omen-agent or to the TPM closes, or until the
// armed fault triggers.
func (p *tpmProxy) serve(agent net.Conn) {
	defer func() { _ = agent.Close() }()
	device, err := net.Dial("unix", p.host.TPM.Socket())
	if err != nil {
		return
	}
	for err == nil {
		err = p.forwardCommand(agent, device)
	}
	_ = device.Close()
	if errors.Is(err, errPowerLoss) {
		p.cutPower()
	}
}

var errPowerLoss = errors.New("the TPM lost power")

func (p *tpmProxy) forwardCommand(agent, device net.Conn) error {
	command, err := readTPMMessage(agent)
	if err != nil {
		return err
	}
	if hook := p.takeHook(command); hook != nil {
		hook()
	}
	due, afterExecution := p.recordCommand(command)
	if due && !afterExecution {
		return errPowerLoss
	}
	if _, err := device.Write(command); err != nil {
		return err
	}
	response, err := readTPMMessage(device)
	if err != nil {
		return err
	}
	if due {
		return errPowerLoss
	}
	_, err = agent.Write(response)
	return err
}

// readTPMMessage reads one TPM command or response. Bytes 2 to 5 of the header contain the total
// size.
func readTPMMessage(conn net.Conn) ([]byte, error) {
	header := make([]byte, 10)
	if _, err := io.ReadFull(conn, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[2:6])
	if size < 10 || size > 8192 {
		return nil, fmt.Errorf("invalid TPM message size %d", size)
	}
	buf := append(header, make([]byte, size-10)...)
	_, err := io.ReadFull(conn, buf[10:])
	return buf, err
}

// takeHook returns and clears the quote hook if command is a Quote. Otherwise it returns nil.
func (p *tpmProxy) takeHook(command []byte) (hook func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if tpm.CommandName(command) == "Quote" {
		hook = p.quoteHook
		p.quoteHook = nil
	}
	return hook
}

// beforeQuote registers a hook that runs once before the next Quote command, which omen-agent sends
// between receiving a challenge and logging in.
func (p *tpmProxy) beforeQuote(hook func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.quoteHook = hook
}

// recordCommand records a command. It reports whether the command triggers the armed fault, and
// whether the TPM should execute the command first.
func (p *tpmProxy) recordCommand(command []byte) (due, afterExecution bool) {
	name := tpm.CommandName(command)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.commands = append(p.commands, name)
	if p.armedFault == nil || p.armedFault.command != "" && p.armedFault.command != name {
		return false, false
	}
	p.matches++
	return p.matches == p.armedFault.occurrence, p.armedFault.afterExecution
}

// arm schedules a fault and clears the recorded commands.
func (p *tpmProxy) arm(fault tpmFault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armedFault = &fault
	p.matches = 0
	p.commands = nil
	p.triggered = make(chan struct{})
}

// cutPower stops the TPM if the armed fault is persistent, and reboots it otherwise.
func (p *tpmProxy) cutPower() {
	p.mu.Lock()
	defer p.mu.Unlock()
	persistent := p.armedFault.persistent
	p.armedFault = nil
	if persistent {
		p.err = errors.Join(p.err, p.listener.Close())
		p.err = errors.Join(p.err, p.host.TPM.Stop())
	} else {
		p.err = errors.Join(p.err, p.host.TPM.Reboot())
		leaked, err := p.host.TPM.Leaks()
		p.lostHandles = len(leaked)
		p.err = errors.Join(p.err, err)
	}
	close(p.triggered)
}

// restorePower restarts the TPM and the proxy's listener after a persistent fault.
func (p *tpmProxy) restorePower(t *testing.T) {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	device := must.Get(p.host.TPM.State().Start(tpmsim.Options{Dir: filepath.Dir(p.path)}))(t)
	p.host.TPM = device
	if err := os.Remove(p.path); err != nil && !errors.Is(err, os.ErrNotExist) {
		t.Fatal(err)
	}
	must.OK(t, p.listen())
}

// sentCommands returns the names of the commands sent since the last call to arm.
func (p *tpmProxy) sentCommands() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]string(nil), p.commands...)
}

// leakedHandles returns the number of objects and sessions left in the TPM. It does not count those
// that were loaded when the proxy cut the power, because omen-agent could not flush them.
func (p *tpmProxy) leakedHandles() (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	leaked, err := p.host.TPM.Leaks()
	return len(leaked) - p.lostHandles, err
}
