// SPDX-License-Identifier: Apache-2.0

//go:build long && amd64

package vm_test

import (
	"context"
	"encoding/binary"
	"net"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/wait"
)

// timeSource is the computer's only time server: QEMU passes the gateway's address on to the
// loopback of the world.
const timeSource = "[Time]\nNTP=10.10.2.65\nFallbackNTP=\n"

// hintsForClock sets the clock wrong, and types what doctor says about it.
func (m *machine) hintsForClock() {
	m.T.Helper()
	doctor := []string{"omen-agent", "doctor", "--check", "clock"}
	serveTime(m.T)
	m.setClock(time.Now().Add(10 * time.Minute))
	said := strings.Join(strings.Fields(m.Inside(doctor...)), " ")
	hint := regexp.MustCompile(`differ by .* clocks: (timedatectl \S+ \S+)`).FindStringSubmatch(said)
	if hint == nil {
		m.T.Fatalf("doctor says: %s", said)
	}
	m.MustRun("sh", "-c", hint[1])
	ctx, cancel := context.WithTimeout(m.Context, m.Patience)
	defer cancel()
	must.OK(m.T, wait.Poll(ctx, func(ctx context.Context) error {
		_, err := m.Run(ctx, doctor...)
		return err
	}))
}

// serveTime answers SNTP (RFC 4330) until the test ends.
func serveTime(t *testing.T) {
	t.Helper()
	server, err := net.ListenPacket("udp", "127.0.0.1:123")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { server.Close() })
	go func() {
		request := make([]byte, 48)
		for _, client, err := server.ReadFrom(request); err == nil; _, client, err = server.ReadFrom(request) {
			server.WriteTo(timeReply(request, time.Now()), client)
		}
	}()
}

// timeReply is that of a server with a perfect clock.
func timeReply(request []byte, now time.Time) []byte {
	const version4Server, stratum, since1900 = 4<<3 | 4, 1, 2208988800
	stamp := binary.BigEndian.AppendUint64(nil, uint64(now.Unix()+since1900)<<32|uint64(now.Nanosecond())<<32/1e9)
	reply := make([]byte, 48)
	reply[0], reply[1] = version4Server, stratum
	copy(reply[16:], stamp)        // when the clock was set
	copy(reply[24:], request[40:]) // when the client asked
	copy(reply[32:], stamp)        // received
	copy(reply[40:], stamp)        // sent
	return reply
}
