package nodetest

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"

	"codis/admin/api"
	"codis/admin/node"
)

// APIClient sends HTTP requests to a node and validates every response against the OpenAPI document.
type APIClient struct {
	TB     testing.TB
	doc    *openapi3.T
	routes routers.Router
	Node   *node.Node
	Header http.Header
	// Succeeded holds the IDs of the operations that have returned a 2xx status.
	Succeeded map[string]bool
}

// NewAPIClient loads a node's OpenAPI document and returns a client for that node.
func NewAPIClient(tb testing.TB, node *node.Node) *APIClient {
	tb.Helper()
	location, err := url.Parse("http://" + node.Config.HTTPAddr + api.Prefix + "/openapi.json")
	Must(tb, err)
	doc, err := openapi3.NewLoader().LoadFromURI(location)
	Must(tb, err)
	c := &APIClient{TB: tb, doc: doc, Header: http.Header{}, Succeeded: map[string]bool{}}
	c.Use(node)
	return c
}

// Use switches to another node and discards the session headers.
func (c *APIClient) Use(node *node.Node) {
	c.TB.Helper()
	c.doc.Servers = openapi3.Servers{{URL: "http://" + node.Config.HTTPAddr + api.Prefix}}
	routes, err := legacy.NewRouter(c.doc)
	Must(c.TB, err)
	c.routes, c.Node, c.Header = routes, node, http.Header{}
}

// Expect sends a request of the form "METHOD /path", requires the given status, and returns the response body.
func (c *APIClient) Expect(status int, request, body string) []byte {
	c.TB.Helper()
	got, content := c.Send(request, body)
	if got != status {
		c.TB.Fatalf("%s %s: status %d, want %d: %s", request, body, got, status, content)
	}
	return content
}

// Send is like Expect, but accepts any documented status.
func (c *APIClient) Send(request, body string) (status int, content []byte) {
	c.TB.Helper()
	r := c.request(request, body)
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		c.TB.Fatalf("%s: %v", request, err)
	}
	defer response.Body.Close()
	content, err = io.ReadAll(response.Body)
	if err != nil {
		c.TB.Fatalf("%s: %v", request, err)
	}
	c.check(c.request(request, body), response, content)
	if cookies := response.Cookies(); len(cookies) > 0 {
		c.Header.Set("Cookie", cookies[0].Name+"="+cookies[0].Value)
	}
	return response.StatusCode, content
}

func (c *APIClient) request(request, body string) *http.Request {
	c.TB.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(Within(c.TB, Timeout), method, "http://"+c.Node.Config.HTTPAddr+api.Prefix+path, strings.NewReader(body))
	Must(c.TB, err)
	r.Header = c.Header.Clone()
	if method != http.MethodGet && method != http.MethodDelete {
		r.Header.Set("Content-Type", "application/json")
	}
	return r
}

// check validates a response against the OpenAPI document.
func (c *APIClient) check(r *http.Request, response *http.Response, content []byte) {
	c.TB.Helper()
	route, params, err := c.routes.FindRoute(r)
	if err != nil {
		c.TB.Fatalf("%s %s is not documented: %v", r.Method, r.URL, err)
	}
	options := &openapi3filter.Options{AuthenticationFunc: openapi3filter.NoopAuthenticationFunc, IncludeResponseStatus: true}
	in := &openapi3filter.RequestValidationInput{Request: r, PathParams: params, Route: route, Options: options}
	if response.StatusCode/100 == 2 {
		c.Succeeded[route.Operation.OperationID] = true
		if err := openapi3filter.ValidateRequest(r.Context(), in); err != nil {
			c.TB.Errorf("%s %s succeeded, but does not match the document: %v", r.Method, r.URL, err)
		}
	}
	out := &openapi3filter.ResponseValidationInput{RequestValidationInput: in, Status: response.StatusCode, Header: response.Header, Options: options}
	out.SetBodyBytes(content)
	if err := openapi3filter.ValidateResponse(r.Context(), out); err != nil {
		c.TB.Errorf("the response to %s %s does not match the document: %v\n%s", r.Method, r.URL, err, content)
	}
}

// MustRead sends a request and decodes its JSON response.
func MustRead[T any](c *APIClient, request string) T {
	c.TB.Helper()
	var v T
	if err := json.Unmarshal(c.Expect(200, request, ""), &v); err != nil {
		c.TB.Fatalf("%s: %v", request, err)
	}
	return v
}

// APIJob is a job in an HTTP response.
type APIJob struct {
	State     string `json:"state"`
	SlotsDone int    `json:"slots_done"`
	Options   struct {
		KeysPerSecond int `json:"keys_per_second"`
	} `json:"options"`
	Batches []struct {
		Phase string `json:"phase"`
	} `json:"batches"`
}

// MustJob sends a request that creates a job, and returns the job's path.
func (c *APIClient) MustJob(request, body string) string {
	c.TB.Helper()
	var made struct {
		Job uint64 `json:"job"`
	}
	if err := json.Unmarshal(c.Expect(202, request, body), &made); err != nil || made.Job == 0 {
		c.TB.Fatalf("%s: job %d, %v", request, made.Job, err)
	}
	return fmt.Sprintf("/jobs/%d", made.Job)
}

// WaitJob waits until a job is in one of the given states.
func (c *APIClient) WaitJob(job string, states ...string) APIJob {
	c.TB.Helper()
	var j APIJob
	WaitFor(c.TB, job+" to be "+strings.Join(states, " or "), func() error {
		j = MustRead[APIJob](c, "GET "+job)
		for _, state := range states {
			if j.State == state {
				return nil
			}
		}
		return fmt.Errorf("it is %s, %d slots done", j.State, j.SlotsDone)
	})
	return j
}
