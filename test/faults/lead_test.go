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

// A tpmFault is when a TPM vanishes, and for how long.
type tpmFault struct {
	command        string // by the name of the TCG
	occurrence     int    // the first, second… of them; of all commands where none is named
	afterExecution bool   // the TPM has done it, and nobody hears
	persistent     bool   // until mend. Else its power is back at once
}

// A tpmProxy is the way from a host's agent to its TPM, which hears every command.
type tpmProxy struct {
	host *testnet.Host
	path string

	mu          sync.Mutex
	listener    net.Listener
	armed       *tpmFault
	matches     int
	triggered   chan struct{} // closed when the TPM has vanished
	commands    []string      // that were sent
	lostHandles int           // objects and sessions that went with the power
	quoteHook   func()        // called before the next quote: between a challenge and its login
	err         error         // of the test's own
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

// device is the lead as agent.toml spells it.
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

// serve passes commands on until one of both goes away.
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

var errPowerLoss = errors.New("the TPM vanishes")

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

// readTPMMessage reads a command or a response: the size is in bytes 2 to 5.
func readTPMMessage(conn net.Conn) ([]byte, error) {
	header := make([]byte, 10)
	if _, err := io.ReadFull(conn, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[2:6])
	if size < 10 || size > 8192 {
		return nil, fmt.Errorf("a message of %d bytes", size)
	}
	buf := append(header, make([]byte, size-10)...)
	_, err := io.ReadFull(conn, buf[10:])
	return buf, err
}

// takeHook is what is to be done before a command, once.
func (p *tpmProxy) takeHook(command []byte) (hook func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if tpm.CommandName(command) == "Quote" {
		hook, p.quoteHook = p.quoteHook, nil
	}
	return hook
}

// beforeQuote has something done between the next challenge and its login.
func (p *tpmProxy) beforeQuote(hook func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.quoteHook = hook
}

// recordCommand reports that the TPM vanishes with this command, and whether it answers it.
func (p *tpmProxy) recordCommand(command []byte) (due, afterExecution bool) {
	name := tpm.CommandName(command)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.commands = append(p.commands, name)
	if p.armed == nil || p.armed.command != "" && p.armed.command != name {
		return false, false
	}
	p.matches++
	return p.matches == p.armed.occurrence, p.armed.afterExecution
}

// arm prepares a loss, and forgets what commands there were.
func (p *tpmProxy) arm(fault tpmFault) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.armed, p.matches, p.commands, p.triggered = &fault, 0, nil, make(chan struct{})
}

// cutPower cuts the TPM's power.
func (p *tpmProxy) cutPower() {
	p.mu.Lock()
	defer p.mu.Unlock()
	persistent := p.armed.persistent
	p.armed = nil
	if persistent {
		p.err = errors.Join(p.err, p.listener.Close(), p.host.TPM.Stop())
	} else {
		p.err = errors.Join(p.err, p.host.TPM.Reboot())
		leaked, err := p.host.TPM.Leaks()
		p.lostHandles, p.err = len(leaked), errors.Join(p.err, err)
	}
	close(p.triggered)
}

// restorePower gives the power back.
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

// sentCommands are the commands since arm.
func (p *tpmProxy) sentCommands() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return append([]string(nil), p.commands...)
}

// leakedHandles counts what is in the TPM but was not there when its power went.
func (p *tpmProxy) leakedHandles() (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	leaked, err := p.host.TPM.Leaks()
	return len(leaked) - p.lostHandles, err
}
