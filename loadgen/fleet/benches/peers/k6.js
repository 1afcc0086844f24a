// The peer k6: each virtual user posts the file that PEER_BODY names to PEER_URL, every PEER_INTERVAL seconds or without a pause.
import { sleep } from "k6";
import http from "k6/http";

export const options = { insecureSkipTLSVerify: true };

const body = open(__ENV.PEER_BODY);
const headers = { "Content-Type": "application/json", Accept: "application/json" };
const interval = Number(__ENV.PEER_INTERVAL || 0);

export default function () {
  if (interval > 0) {
    sleep(__ITER === 0 ? Math.random() * interval : interval);
  }
  http.post(__ENV.PEER_URL, body, { headers });
}
