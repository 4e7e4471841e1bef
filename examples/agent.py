"""An agent's loop that finishes across `kill -9` of its leader: python examples/agent.py

The agent asks a model what to do, and calls a tool or waits for a person, until the model has an answer. The results of
its steps are logged, so the new leader repeats none of them. The model is a local HTTP mock. The example needs httpx.
"""

import asyncio
import functools
import json
import os
import signal
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import httpx
import ray

import rayrdma


@functools.cache
def client():
    return httpx.AsyncClient(timeout=60)


@rayrdma.step
async def ask_model(url, messages):
    response = await client().post(url, json=messages)
    return response.raise_for_status().json()


@rayrdma.step
async def look_up_price(item):
    return {"lamp": "$45", "desk": "$640"}[item]  # a real tool would query a database or an API


@rayrdma.replicated
class Agent:
    def __init__(self, model_url):
        self.model_url = model_url
        self.questions = asyncio.Queue()
        self.replies = asyncio.Queue()

    async def run(self, request):
        messages = [request]
        while True:
            action = await ask_model(self.model_url, messages)
            if "answer" in action:
                return action["answer"]
            if "price_of" in action:
                result = await look_up_price(action["price_of"])
            else:
                self.questions.put_nowait(action["question"])
                result = await self.replies.get()
            messages += [action, result]

    async def next_question(self):
        return await self.questions.get()

    def reply(self, text):
        self.replies.put_nowait(text)


class MockModel(BaseHTTPRequestHandler):
    def do_POST(self):
        match json.loads(self.rfile.read(int(self.headers["Content-Length"]))):
            case [_]:
                action = {"price_of": "lamp"}
            case [_, _, price]:
                action = {"question": f"May I refund {price}?"}
            case [_, _, price, _, reply]:
                action = {"answer": f"You will get {price} back." if reply == "yes" else "There is no refund."}
        print(f"model: {action}")
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(action).encode())


model = HTTPServer(("127.0.0.1", 0), MockModel)
threading.Thread(target=model.serve_forever, daemon=True).start()

ray.init("local")  # a PID from another node would name a stranger here
agent = Agent.remote(f"http://127.0.0.1:{model.server_port}")
answer = agent.run.remote("My lamp arrived broken.")
print(f"agent: {agent.next_question()}")
os.kill(agent.status().leader.pid, signal.SIGKILL)
print("person, after the kill: yes")
agent.reply("yes")
print(f"agent: {ray.get(answer)}")
agent.stop()
