// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"funlab.casa/omen/internal/tpm"
)

// commandTimeout limits each command, including the wait for another client to disconnect.
const commandTimeout = 10 * time.Second

// Send sends one raw command on a new connection, and returns the response.
func (t *TPM) Send(command []byte) ([]byte, error) {
	// Retry on TPM_RC_RETRY. swtpm returns it the first time after boot that an object with
	// dictionary-attack protection is used, and accepts the second attempt.
	for range 10 {
		response, err := exchange(t.Socket(), command, readResponse)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", tpm.CommandName(command), err)
		}
		if code := binary.BigEndian.Uint32(response[6:10]); code != uint32(tpm2.TPMRCRetry) {
			return response, nil
		}
	}
	return nil, fmt.Errorf("%s: put off ten times", tpm.CommandName(command))
}

func exchange(socket string, request []byte, read func(net.Conn) ([]byte, error)) (response []byte, err error) {
	connection, err := dial(socket)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, connection.Close()) }()
	if err := connection.SetDeadline(time.Now().Add(commandTimeout)); err != nil {
		return nil, err
	}
	if _, err := connection.Write(request); err != nil {
		return nil, err
	}
	return read(connection)
}

// dial connects to socket, and retries while swtpm's listen queue is full (EAGAIN). Even closed
// connections stay in the queue until swtpm accepts them.
func dial(socket string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	poll := time.NewTicker(2 * time.Millisecond)
	defer poll.Stop()
	for {
		connection, err := new(net.Dialer).DialContext(ctx, "unix", socket)
		if !errors.Is(err, syscall.EAGAIN) {
			return connection, err
		}
		select {
		case <-poll.C:
		case <-ctx.Done():
			return nil, err
		}
	}
}

func readResponse(connection net.Conn) ([]byte, error) {
	header := make([]byte, 10)
	if _, err := readFull(connection, header); err != nil {
		return nil, err
	}
	size := binary.BigEndian.Uint32(header[2:6])
	if size < 10 || size > 4096 {
		return nil, fmt.Errorf("a response of %d bytes", size)
	}
	response := append(header, make([]byte, size-10)...)
	_, err := readFull(connection, response[10:])
	return response, err
}

func readFull(connection net.Conn, buffer []byte) (int, error) {
	n, err := io.ReadFull(connection, buffer)
	var timeout net.Error
	if errors.As(err, &timeout) && timeout.Timeout() {
		return n, fmt.Errorf("no answer in %s (frozen, or held by another connection): %w", commandTimeout, err)
	}
	return n, err
}

// A Counter is a transport that counts the commands that it forwards. It is safe for concurrent use
// if the wrapped transport is.
type Counter struct {
	wrapped transport.TPM
	mu      sync.Mutex
	counts  map[string]int
}

// NewCounter returns a Counter that forwards commands to wrapped. wrapped may be nil if the caller
// never calls Send.
func NewCounter(wrapped transport.TPM) *Counter {
	return &Counter{wrapped: wrapped, counts: map[string]int{}}
}

// Count records one command by name, without sending anything. Use it as an Observe hook to count
// commands that are sent on another connection.
func (c *Counter) Count(command string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[command]++
}

// Send counts the command and forwards it to the wrapped transport.
func (c *Counter) Send(command []byte) ([]byte, error) {
	c.Count(tpm.CommandName(command))
	return c.wrapped.Send(command)
}

// Close closes the wrapped transport if it implements [io.Closer].
func (c *Counter) Close() error {
	if closer, ok := c.wrapped.(io.Closer); ok {
		return closer.Close()
	}
	return nil
}

// Counts returns how often each command was sent. The keys are command names from TPM 2.0 part 2,
// such as "Quote" and "NV_Read".
func (c *Counter) Counts() map[string]int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return maps.Clone(c.counts)
}

// Total returns the total number of commands sent.
func (c *Counter) Total() int {
	total := 0
	for _, count := range c.Counts() {
		total += count
	}
	return total
}

// Reset sets all counts to zero.
func (c *Counter) Reset() {
	c.mu.Lock()
	defer c.mu.Unlock()
	clear(c.counts)
}
