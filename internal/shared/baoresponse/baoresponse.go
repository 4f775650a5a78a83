// SPDX-License-Identifier: Apache-2.0

// Package baoresponse distinguishes OpenBao's error responses from those of a proxy or another service.
package baoresponse

import "encoding/json"

// IsForeign reports whether the body of a response with a 4xx status is not in OpenBao's format.
func IsForeign(body []byte) bool {
	var fields struct {
		Errors    *[]string
		RequestID *string `json:"request_id"` // set in a 404 that carries warnings or metadata
	}
	if json.Unmarshal(body, &fields) != nil {
		return true
	}
	return fields.Errors == nil && fields.RequestID == nil
}
