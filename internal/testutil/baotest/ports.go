// SPDX-License-Identifier: Apache-2.0

package baotest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
)

// freePorts returns count ports on 127.0.0.1 for which both port and port+1 are free. OpenBao uses
// port+1 for cluster traffic. The ports are below the kernel's ephemeral range, so that no outgoing
// connection takes the port of a stopped node.
func freePorts(count int) (ports []int, err error) {
	var listeners []net.Listener
	defer func() {
		for _, l := range listeners {
			err = errors.Join(err, l.Close())
		}
	}()
	for range 100 * count {
		port := 20000 + 2*rand.IntN(6000)
		l, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			continue
		}
		listeners = append(listeners, l)
		clusterListener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", port+1))
		if err != nil {
			continue
		}
		listeners = append(listeners, clusterListener)
		ports = append(ports, port)
		if len(ports) == count {
			return ports, nil
		}
	}
	return nil, errors.New("find free ports: none between 20000 and 32000")
}
