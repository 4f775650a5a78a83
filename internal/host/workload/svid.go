// SPDX-License-Identifier: Apache-2.0

package workload

import (
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// SVID is an X.509-SVID with its private key and trust bundle.
type SVID struct {
	ID          string        // spiffe://trust-domain/path
	TrustDomain string        // spiffe://trust-domain
	Chain       [][]byte      // DER certificates, leaf first
	Key         func() []byte // returns the PKCS#8 DER key; a func so that fmt cannot print it
	Bundle      [][]byte      // DER root certificates of the trust domain
	NotAfter    time.Time
}

// pollInterval is the time between an open stream's checks for a new SVID.
const pollInterval = time.Second

// svidCache caches the result of read for pollInterval. All clients share the cache.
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

// Protobuf field numbers, as defined in workload.proto of the SPIFFE standard.
const (
	fieldSVIDs    = 1 // X509SVIDResponse.svids
	fieldID       = 1 // X509SVID.spiffe_id; fieldChain, fieldKey and fieldBundle are in X509SVID too
	fieldChain    = 2
	fieldKey      = 3
	fieldBundle   = 4
	fieldBundles  = 2 // X509BundlesResponse.bundles, a map
	fieldMapKey   = 1
	fieldMapValue = 2
)

// x509SVIDResponse encodes the response message of FetchX509SVID.
func x509SVIDResponse(s *SVID) []byte {
	var svidMessage []byte
	svidMessage = appendField(svidMessage, fieldID, []byte(s.ID))
	svidMessage = appendField(svidMessage, fieldChain, concatDER(s.Chain))
	svidMessage = appendField(svidMessage, fieldKey, s.Key())
	svidMessage = appendField(svidMessage, fieldBundle, concatDER(s.Bundle))
	return appendField(nil, fieldSVIDs, svidMessage)
}

// x509BundlesResponse encodes the response message of FetchX509Bundles.
func x509BundlesResponse(s *SVID) []byte {
	var entry []byte
	entry = appendField(entry, fieldMapKey, []byte(s.TrustDomain))
	entry = appendField(entry, fieldMapValue, concatDER(s.Bundle))
	return appendField(nil, fieldBundles, entry)
}

func appendField(b []byte, number protowire.Number, content []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(b, number, protowire.BytesType), content)
}

func concatDER(parts [][]byte) (der []byte) {
	for _, part := range parts {
		der = append(der, part...)
	}
	return der
}
