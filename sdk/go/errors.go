// The error type, and its conversion from gRPC statuses.

package chancery

import (
	"errors"
	"fmt"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Reason is the stable, machine-readable cause of an error. docs/spec/errors.md lists all of them.
type Reason string

// The reasons that applications most often handle.
const (
	ReasonBudgetExhausted    Reason = "BUDGET_EXHAUSTED"
	ReasonCredentialRejected Reason = "CREDENTIAL_REJECTED"
	ReasonInvalidArgument    Reason = "INVALID_ARGUMENT"
	ReasonInvalidCiphertext  Reason = "INVALID_CIPHERTEXT"
	ReasonKeyDestroyed       Reason = "KEY_DESTROYED"
	ReasonKeyDisabled        Reason = "KEY_DISABLED"
	ReasonNotFound           Reason = "NOT_FOUND"
	ReasonPermissionDenied   Reason = "PERMISSION_DENIED"
	ReasonRateLimited        Reason = "RATE_LIMITED"
	ReasonSealed             Reason = "SEALED"
)

// Error is a failure of a call or of the client's setup. The client has already made any retries that could help.
type Error struct {
	// Reason is empty if no node gave one, for example because none responded.
	Reason Reason
	// Code is the gRPC status code.
	Code codes.Code
	// Message describes the failure, and may change between releases.
	Message string

	retryAfter time.Duration
	cause      error
}

// ReasonOf returns the reason of the [Error] in err's chain, or "" if there is none.
func ReasonOf(err error) Reason {
	var failure *Error
	if errors.As(err, &failure) {
		return failure.Reason
	}
	return ""
}

func (e *Error) Error() string {
	if e.Reason == "" {
		return "chancery: " + e.Message
	}
	return fmt.Sprintf("chancery: %s (%s)", e.Message, e.Reason)
}

// Unwrap returns the underlying error, such as [context.DeadlineExceeded] for a call that ran out of time.
func (e *Error) Unwrap() error {
	return e.cause
}

func invalidArgument(format string, values ...any) *Error {
	return &Error{Reason: ReasonInvalidArgument, Code: codes.InvalidArgument, Message: fmt.Sprintf(format, values...)}
}

// toError converts a gRPC or context error.
func toError(err error) *Error {
	var failure *Error
	if errors.As(err, &failure) {
		return failure
	}
	received, ok := status.FromError(err)
	if !ok {
		return &Error{Code: status.FromContextError(err).Code(), Message: err.Error(), cause: err}
	}
	failure = &Error{Code: received.Code(), Message: received.Message()}
	for _, detail := range received.Details() {
		switch detail := detail.(type) {
		case *errdetails.ErrorInfo:
			if detail.GetDomain() == "chancery" {
				failure.Reason = Reason(detail.GetReason())
			}
		case *errdetails.RetryInfo:
			failure.retryAfter = detail.GetRetryDelay().AsDuration()
		}
	}
	return failure
}
