// SPDX-License-Identifier: Apache-2.0

package plugin

import "time"

// maxImportTxDuration limits the time that one import transaction spends writing, because logins
// are blocked meanwhile.
const maxImportTxDuration = 50 * time.Millisecond

// A batchTimer decides how long each transaction of an import may write. On slow storage, it allows as much time as
// the storage takes to begin and commit a transaction. Otherwise the import would hardly make progress.
type batchTimer struct {
	began        time.Time     // when the current transaction was requested
	writingSince time.Time     // when it was ready for writes
	writeTime    time.Duration // how long it has written
	overhead     time.Duration // how long the previous transaction took to begin and commit
}

func (t *batchTimer) begin() {
	t.began = time.Now()
	t.writeTime = 0
}

// startWriting returns the time at which the writes should stop.
func (t *batchTimer) startWriting() (deadline time.Time) {
	t.writingSince = time.Now()
	timeToBegin := t.writingSince.Sub(t.began)
	return t.writingSince.Add(max(maxImportTxDuration, timeToBegin, t.overhead))
}

func (t *batchTimer) stopWriting() { t.writeTime = time.Since(t.writingSince) }

func (t *batchTimer) end() { t.overhead = time.Since(t.began) - t.writeTime }
