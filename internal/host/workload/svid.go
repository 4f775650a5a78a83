// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// SVID is an X.509-SVID as it is handed out.
type SVID struct {
	ID       string        // spiffe://trust-domain/path
	Domain   string        // spiffe://trust-domain
	Chain    [][]byte      // DER, leaf first
	Key      func() []byte // DER of PKCS#8; a function, so that it prints nowhere
	Bundle   [][]byte      // DER, the roots of the trust domain
	NotAfter time.Time
}

// pollInterval is how often an open stream looks for a new certificate.
const pollInterval = time.Second

// svidCache reads the SVID at most once in pollInterval, for all clients together.
type svidCache struct {
	read   func() (*SVID, error)
	mutex  sync.Mutex
	readAt time.Time
	svid   *SVID
	err    error
}

func (c *svidCache) get() (*SVID, error) {
	c.mutex.Lock()
	defer c.mutex.Unlock()
	if c.readAt.IsZero() || time.Since(c.readAt) >= pollInterval {
		c.svid, c.err = c.read()
		c.readAt = time.Now()
	}
	return c.svid, c.err
}

// Fields of the messages, as workload.proto of the SPIFFE standards numbers them.
const (
	fieldSVIDs    = 1 // of X509SVIDResponse
	fieldID       = 1 // of X509SVID
	fieldChain    = 2
	fieldKey      = 3
	fieldBundle   = 4
	fieldBundles  = 2 // of X509BundlesResponse: a map
	fieldMapKey   = 1
	fieldMapValue = 2
)

// x509SVIDResponse is the answer to FetchX509SVID.
func x509SVIDResponse(s *SVID) []byte {
	var svidMessage []byte
	svidMessage = appendField(svidMessage, fieldID, []byte(s.ID))
	svidMessage = appendField(svidMessage, fieldChain, concatDER(s.Chain))
	svidMessage = appendField(svidMessage, fieldKey, s.Key())
	svidMessage = appendField(svidMessage, fieldBundle, concatDER(s.Bundle))
	return appendField(nil, fieldSVIDs, svidMessage)
}

// x509BundlesResponse is the answer to FetchX509Bundles.
func x509BundlesResponse(s *SVID) []byte {
	var entry []byte
	entry = appendField(entry, fieldMapKey, []byte(s.Domain))
	entry = appendField(entry, fieldMapValue, concatDER(s.Bundle))
	return appendField(nil, fieldBundles, entry)
}

func appendField(b []byte, number protowire.Number, content []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, number, protowire.BytesType), content)
}

func concatDER(parts [][]byte) (der []byte) {
	for _, mode := range parts {
		der = append(der, mode...)
	}
	return der
}
