package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"

	"codis/admin"
	"codis/raftstore/topology"
)

// problem is an RFC 9457 problem detail, extended with the code and hint of a CODIS.* error. Handlers return it as an error.
type problem struct {
	Type   string `json:"type"`
	Title  string `json:"title"`
	Status int    `json:"status"`
	Detail string `json:"detail"`
	Code   string `json:"code"`
	Hint   string `json:"hint,omitempty"`
}

// Error implements error.
func (p *problem) Error() string { return p.Code + " " + p.Detail }

// Codes of problems that originate in the HTTP layer.
const (
	codeLogin    = "LOGIN"
	codeForbid   = "FORBIDDEN"
	codeNoLease  = "CLUSTERDOWN"
	codeNotFound = "NOTFOUND"
	codeMethod   = "METHOD"
	codeType     = "MEDIATYPE"
	codeTooLarge = "TOOLARGE"
	codeTooMany  = "TOOMANY"
)

// problemf returns a problem with a formatted detail message.
func problemf(status int, code, format string, args ...any) *problem {
	return &problem{Type: "about:blank", Title: http.StatusText(status), Status: status, Code: code, Detail: fmt.Sprintf(format, args...)}
}

// hinted sets the suggested next step and returns p.
func (p *problem) hinted(hint string) *problem {
	p.Hint = hint
	return p
}

// statusOf maps an error code to an HTTP status.
func statusOf(code topology.Code) int {
	switch code {
	case topology.CodeNoGroup, topology.CodeNoServer, topology.CodeNoNode, topology.CodeNoJob, topology.CodeNoRule:
		return http.StatusNotFound
	case admin.CodeNoPerm:
		return http.StatusForbidden
	case topology.CodeExists, topology.CodeBusy, topology.CodeStale, topology.CodeUpgrade:
		return http.StatusConflict
	case topology.CodeBadArg:
		return http.StatusBadRequest
	case admin.CodeServer:
		return http.StatusUnprocessableEntity
	case admin.CodeNoLeader:
		return http.StatusServiceUnavailable
	case admin.CodeUnknown:
		return http.StatusGatewayTimeout
	default:
		return http.StatusInternalServerError
	}
}

// problemOf converts any error into a problem.
func problemOf(err error) *problem {
	var p *problem
	if errors.As(err, &p) {
		return p
	}
	var refusal *topology.Error
	if errors.As(err, &refusal) {
		return problemf(statusOf(refusal.Code), string(refusal.Code), "%s", refusal.Message).hinted(refusal.Hint)
	}
	return problemf(http.StatusInternalServerError, "ERR", "%s", err)
}

// writeProblem writes an error response.
func writeProblem(w http.ResponseWriter, err error) {
	p := problemOf(err)
	body, err := json.Marshal(p)
	if err != nil {
		body = []byte(`{}`) // unreachable: strings and numbers always encode
	}
	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(p.Status)
	_, _ = w.Write(append(body, '\n')) // an error means that the client has disconnected
}
