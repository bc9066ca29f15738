"""Stands in for a mail service on port 8025, so that you can try the workers. It only prints the mails.

It refuses an address without "@" for good, and fails every time for the domain down.example.
"""

import json
from http.server import BaseHTTPRequestHandler, HTTPServer

sent: set[str] = set()


class MailService(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        job = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        address = str(job.get("to", ""))
        key = self.headers.get("Idempotency-Key", job["id"])
        if "@" not in address:
            self.answer(422, f"{address} is not an address")
        elif address.endswith("@down.example"):
            self.answer(503, "try again later")
        else:
            if key not in sent:
                sent.add(key)
                print(f"mail to {address}", flush=True)
            self.answer(200, "sent")

    def answer(self, status: int, text: str) -> None:
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())


if __name__ == "__main__":
    HTTPServer(("127.0.0.1", 8025), MailService).serve_forever()
