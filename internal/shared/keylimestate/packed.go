// SPDX-License-Identifier: Apache-2.0

package keylimestate

import (
	"encoding/json"
	"net/url"
)

// PageQuery returns the parameters for reading the page that starts after the given host. They ask for
// the page as one JSON text, because OpenBao's audit log stores a hash of each string in a response,
// and the controller reads every page each minute.
func PageQuery(after string) url.Values { return url.Values{"after": {after}, "packed": {"true"}} }

// UnmarshalJSON decodes a page, whether it is plain or the response to a [PageQuery].
func (f *Fleet) UnmarshalJSON(data []byte) error {
	var response struct {
		Page string `json:"page"`
	}
	if err := json.Unmarshal(data, &response); err != nil {
		return err
	}
	if response.Page != "" {
		data = []byte(response.Page)
	}
	type plainFleet Fleet // has no methods, which ends the recursion
	return json.Unmarshal(data, (*plainFleet)(f))
}
