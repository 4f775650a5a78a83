// SPDX-License-Identifier: Apache-2.0

package dial

import (
	"errors"
	"io"
	"syscall"
)

// BalancerHint is the sentence that a hint adds if [IsClosedByPeer] is true. It has an "if", because an
// OpenBao that stops during a request causes the same errors.
const BalancerHint = `If a load balancer or proxy is in between, it may have no usable node, for example because OpenBao is sealed. Run "bao status" on a node`

// IsClosedByPeer reports whether err means that the server accepted the connection, and then closed it
// without a response. A TCP forwarder does that if it has no backend.
func IsClosedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
