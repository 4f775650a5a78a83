// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"funlab.casa/omen/internal/testutil/wait"
)

// A guestAgent is a client for the QEMU guest agent, which runs commands in the VM. It communicates
// over a virtio serial port; see QEMU's "Guest Agent Protocol Reference".
type guestAgent struct {
	socket string
	conn   net.Conn
	reader *bufio.Reader
}

// waitUntilReady waits until the guest agent responds. It gives up early if checkFatal returns an
// error.
func (g *guestAgent) waitUntilReady(ctx context.Context, checkFatal func() error) error {
	var fatalErr error
	err := wait.Poll(ctx, func(ctx context.Context) error {
		fatalErr = checkFatal()
		if fatalErr != nil {
			return nil
		}
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return g.dial(ctx)
	})
	return errors.Join(fatalErr, err)
}

// dial connects to the guest agent. After an error, the connection is closed.
func (g *guestAgent) dial(ctx context.Context) (err error) {
	if err := g.disconnect(); err != nil {
		return err
	}
	g.conn, err = new(net.Dialer).DialContext(ctx, "unix", g.socket)
	if err != nil {
		return err
	}
	g.reader = bufio.NewReader(g.conn)
	if err := g.skipStaleResponses(ctx); err != nil {
		return errors.Join(err, g.disconnect())
	}
	return nil
}

// skipStaleResponses discards everything up to the response to a new guest-sync request. The serial
// port outlives a connection, so it can still deliver responses to an earlier connection, or just
// the end of such a response.
func (g *guestAgent) skipStaleResponses(ctx context.Context) error {
	id := rand.Int32()
	if err := g.send(ctx, "guest-sync", map[string]any{"id": id}); err != nil {
		return err
	}
	for {
		line, err := g.reader.ReadBytes('\n')
		if err != nil {
			return err
		}
		var got int32
		if parseResponse(line, &got) == nil && got == id {
			return nil
		}
	}
}

// disconnect closes the connection, if it is open.
func (g *guestAgent) disconnect() error {
	if g.conn == nil {
		return nil
	}
	err := g.conn.Close()
	g.conn = nil
	return err
}

func (g *guestAgent) call(ctx context.Context, command string, args map[string]any, result any) error {
	if err := g.send(ctx, command, args); err != nil {
		return err
	}
	line, err := g.reader.ReadBytes('\n')
	if err != nil {
		return err
	}
	return parseResponse(line, result)
}

// send writes a request. The deadline of ctx also applies to the reads that follow.
func (g *guestAgent) send(ctx context.Context, command string, args map[string]any) error {
	deadline, _ := ctx.Deadline()
	if err := g.conn.SetDeadline(deadline); err != nil {
		return err
	}
	return json.NewEncoder(g.conn).Encode(map[string]any{"execute": command, "arguments": args})
}

func parseResponse(line []byte, result any) error {
	var output struct {
		Return json.RawMessage `json:"return"`
		Error  *struct {
			Description string `json:"desc"`
		} `json:"error"`
	}
	if err := json.Unmarshal(line, &output); err != nil {
		return err
	}
	if output.Error != nil {
		return errors.New("guest agent: " + output.Error.Description)
	}
	return json.Unmarshal(output.Return, result)
}

// An execStatus is the response to guest-exec-status.
type execStatus struct {
	Exited bool   `json:"exited"`
	Code   int    `json:"exitcode"`
	Signal int    `json:"signal"`
	Out    []byte `json:"out-data"`
	Err    []byte `json:"err-data"`
}

// Run runs a command in the guest, and returns its stdout followed by its stderr.
func (g *guestAgent) Run(ctx context.Context, args ...string) ([]byte, error) {
	if g.conn == nil {
		if err := g.dial(ctx); err != nil {
			return nil, err
		}
	}
	var started struct {
		PID int `json:"pid"`
	}
	err := g.call(ctx, "guest-exec", map[string]any{
		"path": args[0], "arg": args[1:], "capture-output": true,
		"env": []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "LANG=C.UTF-8", "HOME=/root"},
	}, &started)
	if err != nil {
		return nil, errors.Join(err, g.disconnect())
	}
	status, err := g.waitForCommand(ctx, started.PID)
	if err != nil {
		return nil, errors.Join(err, g.disconnect())
	}
	output := append(status.Out, status.Err...)
	if status.Code != 0 || status.Signal != 0 {
		return output, fmt.Errorf("exit code %d, signal %d: %s", status.Code, status.Signal, output)
	}
	return output, nil
}

func (g *guestAgent) waitForCommand(ctx context.Context, pid int) (status execStatus, err error) {
	tick := time.NewTicker(30 * time.Millisecond)
	defer tick.Stop()
	for {
		err = g.call(ctx, "guest-exec-status", map[string]any{"pid": pid}, &status)
		if err != nil || status.Exited {
			return status, err
		}
		select {
		case <-ctx.Done():
			return status, ctx.Err()
		case <-tick.C:
		}
	}
}
