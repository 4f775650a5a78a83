// SPDX-License-Identifier: Apache-2.0

//go:build long

package crash

import (
	"crypto/tls"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

// switchCount is the number of times that the certificate set is replaced in one round.
const switchCount = 1000

// TestReadersNeverSeeTornFiles runs two readers while the certificate set is replaced
// a thousand times. One reads the combined PEM file, and must always get a matching certificate and
// key. The other reads separate certificate and key files, which must always exist. A mismatch
// between those files is only logged, because the set can change between the two reads.
func TestReadersNeverSeeTornFiles(t *testing.T) {
	h, requestFiles := newSwitchingHost(t)
	if r := runCommand(append([]string{programPath("once")}, requestFiles[0])); r.err != nil {
		t.Fatal(r.err)
	}
	var done atomic.Bool
	var wg sync.WaitGroup
	combinedReader := &keyPairReader{load: h.readCombinedPEM}
	separateReader := &keyPairReader{load: h.readCertAndKeyFiles}
	for _, r := range []*keyPairReader{combinedReader, separateReader} {
		wg.Go(func() { r.readUntil(t, &done) })
	}
	count := 0
	// On a busy machine, the readers may need several rounds to complete enough reads.
	for count == 0 || (combinedReader.matched.Load() < switchCount && !t.Failed()) {
		count += switchCount
		if r := runCommand(append([]string{programPath("once")}, requestFiles...)); r.err != nil {
			t.Error(r.err)
		}
	}
	done.Store(true)
	wg.Wait()
	t.Logf("%d switches; one file: %d pairs, %d torn; two files: %d pairs, %d mixed", count, combinedReader.matched.Load(), combinedReader.mismatched, separateReader.matched.Load(), separateReader.mismatched)
	if combinedReader.mismatched > 0 {
		t.Errorf("the combined file was torn %d times", combinedReader.mismatched)
	}
}

// newSwitchingHost returns a host and switchCount request files. The requests install three
// certificate sets in turn.
func newSwitchingHost(t *testing.T) (*testHost, []string) {
	t.Helper()
	fx := scenario{name: "switches", generalProfile: true}.newFixture(t)
	h, err := fx.newBareHost(filepath.Join(tmpfsDir(), t.Name()))
	must.OK(t, err)
	sets := []*certSet{fx.nextSet, fx.followUpSet, fx.newCertSet("third set")}
	var requestFiles []string
	for i := range switchCount {
		path := fmt.Sprintf("%s.order-%d", h.root, i%len(sets))
		if i < len(sets) {
			must.OK(t, h.request(sets[i], ActionInstall).writeFile(path))
		}
		requestFiles = append(requestFiles, path)
	}
	return h, requestFiles
}

type keyPairReader struct {
	load       func() (certificate, key []byte, err error)
	matched    atomic.Int64
	mismatched int
}

func (r *keyPairReader) readUntil(t *testing.T, done *atomic.Bool) {
	for !done.Load() {
		certificate, key, err := r.load()
		if err != nil {
			t.Error(err)
			return
		}
		if _, err := tls.X509KeyPair(certificate, key); err != nil {
			r.mismatched++
			continue
		}
		r.matched.Add(1)
	}
}

func (h *testHost) readCombinedPEM() (certificate, key []byte, err error) {
	content, _, err := h.readFile(h.installSet().Folder + "/" + combinedFile)
	return content, content, err
}

func (h *testHost) readCertAndKeyFiles() (certificate, key []byte, err error) {
	certificate, _, err = h.readFile(h.installSet().Folder + "/web.crt")
	if err != nil {
		return nil, nil, err
	}
	key, _, err = h.readFile(h.installSet().Folder + "/web.key")
	return certificate, key, err
}
