// Signs in to the console of a node with access rules, and follows changes, as a person would: console.mjs BROWSER ADDRESS, the token in HANSA_TOKEN.
import { chromium } from "playwright-core";

const [executablePath, address] = process.argv.slice(2);
const browser = await chromium.launch({ executablePath });
try {
  // The browser does not know the cluster's authority; curl and openssl check the certificate.
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  const says = (words: string): Promise<void> => page.locator("#health", { hasText: words }).waitFor();
  const signIn = async (token: string): Promise<void> => {
    await page.fill("#token", token);
    await page.press("#token", "Enter");
  };
  await page.goto(`${address}/ui`);
  await says("sign in");
  await signIn(process.env.HANSA_TOKEN ?? "");
  await says("serving eventual, session, strong");
  await page.locator("#nodes tr", { hasText: "in use" }).nth(2).waitFor();
  await page.click("#to-activity");
  await page.selectOption("#followed", "profiles");
  await page.locator("#following", { hasText: "Following profiles" }).waitFor();
  await page.click("#to-data");
  await page.selectOption("#keyspace", "profiles");
  await page.fill("#key", "console/followed");
  await page.press("#key", "Enter");
  await page.fill("#value", "<b>as it was written</b>");
  await page.click("#write");
  await page.locator("#rows", { hasText: "<b>as it was written</b>" }).waitFor();
  await page.click("#to-activity");
  await page.locator("#changes", { hasText: "<b>as it was written</b>" }).waitFor();
  await page.locator("#consumers", { hasText: "no active workers" }).waitFor();
  await page.click("#sign-out");
  await says("sign in");
} finally {
  await browser.close();
}
