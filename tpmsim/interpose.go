// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"sync"
	"testing"
)

// Interpose starts a proxy in front of the TPM for the duration of a test, and returns the proxy's
// device name. The proxy calls handler for every command, one command at a time. The handler
// returns a response, or nil to forward the command to the TPM. It may also send its own commands
// to the TPM.
func (t *TPM) Interpose(tb testing.TB, handler func(command []byte) []byte) (device string) {
	tb.Helper()
	path := filepath.Join(tempDir(tb), "tpm")
	stop, err := t.Proxy(tb.Context(), path, handler)
	fatalOnError(tb, err)
	tb.Cleanup(stop)
	return "unix:" + path
}

// Proxy is like [TPM.Interpose], for programs other than tests. It listens on a unix socket at path
// until stop is called. The stop function waits until all open connections are closed.
func (t *TPM) Proxy(ctx context.Context, path string, handler func(command []byte) []byte) (stop func(), err error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	i := &interposer{device: t, handler: handler}
	done := make(chan struct{})
	go func() {
		defer close(done)
		i.serve(listener)
	}()
	return func() {
		_ = listener.Close()
		<-done
	}, nil
}

// Refusal returns a TPM error response with the given response code (TPM 2.0 part 2, section
// 6.6.3).
func Refusal(code uint32) []byte {
	response := []byte{0x80, 0x01, 0, 0, 0, 10, 0, 0, 0, 0}
	binary.BigEndian.PutUint32(response[6:], code)
	return response
}

type interposer struct {
	device  *TPM
	handler func([]byte) []byte
	mu      sync.Mutex
}

// serve accepts connections until the listener is closed, and then waits for them to finish.
func (i *interposer) serve(listener net.Listener) {
	var group sync.WaitGroup
	defer group.Wait()
	for {
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		group.Go(func() {
			for {
				if err := i.serveCommand(connection); err != nil {
					break
				}
			}
			_ = connection.Close()
		})
	}
}

// serveCommand reads one command from connection and writes the response.
func (i *interposer) serveCommand(connection net.Conn) error {
	header := make([]byte, 10)
	if _, err := io.ReadFull(connection, header); err != nil {
		return err
	}
	size := binary.BigEndian.Uint32(header[2:6])
	if size < 10 || size > 4096 {
		return fmt.Errorf("a command of %d bytes", size)
	}
	command := append(header, make([]byte, size-10)...)
	if _, err := io.ReadFull(connection, command[10:]); err != nil {
		return err
	}
	response, err := i.respond(command)
	if err == nil {
		_, err = connection.Write(response)
	}
	return err
}

func (i *interposer) respond(command []byte) ([]byte, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if response := i.handler(command); response != nil {
		return response, nil
	}
	return i.device.Send(command)
}
