// Signs in to the console of a node with access rules, as a person would: console.mjs BROWSER ADDRESS, the token in HANSA_TOKEN.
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
  await says("serves eventual, session, strong");
  await page.click("#sign-out");
  await says("sign in");
} finally {
  await browser.close();
}
